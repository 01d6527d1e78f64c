"""Optional features, one per subpackage. The rest of thirdvote works without them."""

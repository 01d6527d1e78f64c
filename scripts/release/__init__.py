"""Scripts that build and publish a release."""

"""Accept the nodes' connections, and share the CPU between them."""

"""Choose the steps that solve a problem."""

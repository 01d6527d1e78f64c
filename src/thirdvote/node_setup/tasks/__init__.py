"""Plan the steps of `join`, `tune` and `remove`."""

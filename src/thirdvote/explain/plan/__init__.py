"""Work out which failures a cluster survives, for `thirdvote plan`."""

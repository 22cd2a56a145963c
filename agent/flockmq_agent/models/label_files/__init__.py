"""The files that name the classes of a classifier or detector."""

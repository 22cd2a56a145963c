"""The kinds of shared state: a module for each, with its operations, merge, merged value and paths."""

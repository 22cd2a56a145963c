"""Builds a model version from its files, for `flockmq model pack`."""

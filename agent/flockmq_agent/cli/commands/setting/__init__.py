"""`flockmq setting`."""

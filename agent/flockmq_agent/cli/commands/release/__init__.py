"""`flockmq release`."""

"""`flockmq demo`: runs a demonstration."""

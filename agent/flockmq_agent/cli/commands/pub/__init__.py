"""`flockmq pub`: publishes messages."""

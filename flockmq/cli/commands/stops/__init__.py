"""`flockmq stops`: shows why a robot has stopped."""

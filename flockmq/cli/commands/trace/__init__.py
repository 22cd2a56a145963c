"""`flockmq trace`: shows who gets the messages of a topic."""

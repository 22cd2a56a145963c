"""`flockmq sub`: subscribes to topics, and prints their messages."""

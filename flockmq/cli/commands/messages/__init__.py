"""`flockmq messages`: records and replays messages, and tries mappings on them."""

"""`flockmq hall`: sets and shows the plan of a hall."""

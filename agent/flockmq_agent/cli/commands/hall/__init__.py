"""`flockmq hall`: sets and shows the walls, shelves and zones of a site."""

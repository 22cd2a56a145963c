"""`flockmq fleet`: manages the fleet's members and its certificate authority."""

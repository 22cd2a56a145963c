"""`flockmq ca`: manages the fleet's certificate authority."""

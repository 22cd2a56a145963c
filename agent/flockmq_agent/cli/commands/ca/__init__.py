"""`flockmq fleet`, also called `flockmq ca`: manages the fleet's certificate authority."""

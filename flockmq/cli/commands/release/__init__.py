"""`flockmq release`: lets a blocked robot resume."""

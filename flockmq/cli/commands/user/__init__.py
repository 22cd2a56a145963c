"""`flockmq user`: manages the users of a device."""

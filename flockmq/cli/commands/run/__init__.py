"""`flockmq run`: runs a device."""

"""`flockmq setting`: changes and shows fleet-wide settings."""

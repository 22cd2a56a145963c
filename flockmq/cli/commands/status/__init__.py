"""`flockmq status`: prints a device's report, its world, and the other sites."""

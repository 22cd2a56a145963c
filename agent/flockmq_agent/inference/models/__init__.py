"""Model files, and following the fleet's model version."""

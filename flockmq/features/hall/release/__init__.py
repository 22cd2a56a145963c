"""Releases of held robots by the people who have checked their way."""

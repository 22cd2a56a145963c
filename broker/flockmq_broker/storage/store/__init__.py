"""Stores what survives a restart, in journals and an SQLite database."""

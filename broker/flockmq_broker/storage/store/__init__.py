"""Persistent storage of a device's state, in write-ahead journals and an SQLite database."""

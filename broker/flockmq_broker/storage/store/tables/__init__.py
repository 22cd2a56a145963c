"""The tables of the SQLite database."""

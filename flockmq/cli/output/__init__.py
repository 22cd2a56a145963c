"""How commands print: text, JSON, tables and progress."""

"""Text utilities: parsing human-written values, deriving ids from names, and escaping text for display."""

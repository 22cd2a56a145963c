"""Minimal Python programs that give an upper bound for flockmq's performance."""

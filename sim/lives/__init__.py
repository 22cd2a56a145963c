"""Simulates months of a fleet's life, and checks that all its devices agree: `python -m sim --lives`."""

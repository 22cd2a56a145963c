"""Finds devices, and chooses which of them to dial."""

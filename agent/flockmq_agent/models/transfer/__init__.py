"""Transfers a model's files between devices, in chunks."""

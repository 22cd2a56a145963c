"""Runs a model in its own worker process, and the loop that feeds it."""

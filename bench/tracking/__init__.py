"""Scores trackers against recordings with known truth."""

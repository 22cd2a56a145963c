"""Counts for each hour, which are published once and with noise."""

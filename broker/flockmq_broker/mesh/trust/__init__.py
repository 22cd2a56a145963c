"""Decides what is accepted from neighbours: authentic bundles with messages that their origin may publish."""

"""Decides what is accepted: neighbours with unique names, authentic bundles, and permitted messages."""

"""Retained values: the map that all devices share, and its reconciliation with neighbours."""

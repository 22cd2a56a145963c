"""Boxes and polygons in image coordinates."""

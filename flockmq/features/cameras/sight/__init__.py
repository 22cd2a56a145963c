"""Finds out whether a camera sees its ground, or is dark, dazzled, covered, frozen, late or turned."""

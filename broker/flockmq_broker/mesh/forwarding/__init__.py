"""Decides which neighbours get a bundle: by broadcast trees (start with `tree.py`), or by unicast."""

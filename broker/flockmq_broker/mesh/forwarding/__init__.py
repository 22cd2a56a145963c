"""Decides which neighbours get a bundle: by broadcast trees (`tree.py`, `decision.py`), or by unicast."""

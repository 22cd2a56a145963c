"""Asks models other than the device's own: teachers, gates and experts.

Such a model has a package of its own, which decides how its input is prepared and what its scores are called.
"""

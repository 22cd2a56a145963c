"""Keeps this device on the floor: its poses, its zones, and the places of what its sensors see.

`part.py` publishes them, and `scan_faults.py` has the rule for what is wrong with a scan. Tracking is a feature:
`flockmq/features/floor_tracker/`.
"""

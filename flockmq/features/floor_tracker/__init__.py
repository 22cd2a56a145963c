"""Puts this device's observers on the floor: their detections become tracks with ids that the whole fleet shares.

`observer.py` takes one sensor's scans through `scan_placer.py` and `tracker.py`, and publishes its reports. How readers
turn all reports into objects is in the built-in agent's `world/floor/`.
"""

"""Puts this device's observers on the floor: their detections become tracks with ids that the whole fleet shares.

`observer.py` takes one sensor's scans through `placement.py` and `tracker.py`, and publishes its reports. How readers
turn all reports into objects is in `world/floor/`. `scan_faults.py` has the rule for what is wrong with a scan.
"""

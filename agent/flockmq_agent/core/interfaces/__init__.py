"""The interfaces between a device and code that it calls, with the types and limits that both sides share.

Users implement `sensor.py`, `features.py`, `observer.py` and, for a new runtime, `backend.py`. The other modules
connect flockmq's own parts, which the layers keep from importing each other.
"""

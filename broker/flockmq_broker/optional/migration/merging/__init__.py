"""Session merging: if a client has sessions on two devices, they become one session when the devices meet.

The session with the higher epoch absorbs the other (`merger.py`), and only then is the other removed (`conflicts.py`).
What to take from it follows from the histories of both (`history.py`, `selection.py`).
"""

"""One session per client: two sessions that came to exist on different devices merge when these meet.

The session with the higher epoch absorbs the other (`merger.py`), and only then is the other removed (`conflicts.py`).
What to take from it follows from the histories of both (`history.py`, `selection.py`).
"""

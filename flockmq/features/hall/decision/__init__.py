"""The decision: which value a command has, until when, and why. It has no clock, timer or I/O.

Read it in this order:

    settings.py        what a command asks for, whatever keys its file has
    decide.py          the decision and its three rules
    deadlines.py       until when each thing that a command needs is recent enough
    curve.py           the result of a curve

It reads the floor through `world/evidence/floor_basis.py`, and relies on these modules of `world/floor/`:

    coverage.py        the one function that says which ground is watched
    walking.py         the way on foot, around walls and shelves
    lost.py            the memory of objects that nobody has seen leave
    track_history.py   the tracks from which these come
    release.py         the ground whose lost objects a release forgets
"""

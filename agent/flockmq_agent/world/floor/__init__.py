"""The floor: one map of objects, which every device derives from the track reports of all observers.

Observers decide which object each of their tracks is (`flockmq/features/floor_tracker/`), so a reader only groups
tracks by their object id and averages each group. Devices that hold the same reports therefore have the same objects
and ids.

`state.py` holds the reports for the reducer, `fusion.py` makes objects of them, and `view.py` answers queries. All of
it is plain Python, so a device without a model does not load numpy.
"""

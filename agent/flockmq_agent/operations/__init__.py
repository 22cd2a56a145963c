"""Where a user's agent changes the fleet's shared state: obstacles, counters, sets and records.

An agent publishes an operation on `local/flockmq/`. `part.py` receives it, and calls the writer for its kind, which
changes and publishes this device's replica. Every device merges the replicas in `world/kinds/`. `agents.py` watches
the agents' heartbeats.
"""

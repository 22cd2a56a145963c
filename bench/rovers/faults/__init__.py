"""Puts a swarm of real rovers through one long fault, on flockmq, Mosquitto or zenoh.

`scenarios.py` has the faults, `systems.py` and `agents.py` each system's settings, and `judge.py` the figures.
"""

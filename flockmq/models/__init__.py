"""What an operator does with a model: packs its files into a version, and publishes that to the fleet.

The commands and the optional features use it. The built-in agent only receives versions (`flockmq_agent/models/`).
"""

"""Fault injection for simulated fleets: random faults, reduced limits, and known bugs."""

"""Applies the operations of agents to this device's replicas: obstacles, counters, sets, tables and heartbeats."""

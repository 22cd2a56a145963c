"""Applies the operations of agents to this device's replicas, with a part for each kind in `world/kinds/`."""

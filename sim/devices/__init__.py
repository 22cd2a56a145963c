"""Simulates whole devices, with MQTT clients and a hub, under overlapping faults: `python -m sim --devices`."""

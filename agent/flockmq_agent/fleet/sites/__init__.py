"""Joins sites over an MQTT broker that they share, the backbone.

Each site is a mesh of its own. One of its gateways is active: it tells other sites what they have asked for, and passes
on what devices of its own site want to know. Nothing of another site enters the mesh's retained values.
"""

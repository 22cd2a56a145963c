"""Replicas of persistent sessions at a neighbour, from which a session survives the loss of its device."""

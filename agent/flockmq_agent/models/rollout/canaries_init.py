"""Canary rollout: a few devices try a new version before all others may."""

"""Rollout of a model version on a device: manifest validation, canaries, trial, health window and rollback."""

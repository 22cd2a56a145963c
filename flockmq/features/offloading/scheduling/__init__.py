"""Chooses the remote worker for an offloaded request, from measured latencies."""

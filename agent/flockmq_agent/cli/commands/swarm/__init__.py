"""`flockmq swarm`: creates a swarm's folder, and runs it on this machine."""

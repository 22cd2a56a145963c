"""`flockmq swarm`: creates a swarm's folder, runs it on this machine, and publishes its models."""

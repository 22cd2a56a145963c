"""Features that a swarm does not need, one in each folder."""

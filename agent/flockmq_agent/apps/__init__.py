"""Applications built on a device: the road traffic scenario, and the demos of a city, a swarm and a warehouse."""

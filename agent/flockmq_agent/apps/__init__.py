"""Applications built on a device: the road traffic scenario, and the demo that runs it."""

"""Applications built on a device: the road traffic scenario, the demo that runs it, and the demo of a warehouse."""

"""A swarm of equal rovers on one access point, for the benchmark `rovers`."""

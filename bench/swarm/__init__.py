"""Support code of the benchmark `swarm`."""

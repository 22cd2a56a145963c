"""The mesh: topics, links between devices, and the embedded broker. Knows nothing of agents."""

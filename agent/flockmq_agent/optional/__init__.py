"""Features that a swarm does not need, one in each folder. They attach to the core through `optional_table.py`."""

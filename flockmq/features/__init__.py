"""Features that a swarm does not need, one in each folder. They attach through `optional_table.py`."""

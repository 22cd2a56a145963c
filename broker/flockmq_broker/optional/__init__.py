"""Features that a swarm does not need, one in each folder. Only `node/node.py` attaches them."""

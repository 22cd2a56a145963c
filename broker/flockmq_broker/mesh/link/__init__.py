"""The link to one neighbour: what the neighbour has, and what is queued for it. Start with `peer.py`."""

"""The state of one neighbour: its link, what it has, and what is queued for it."""

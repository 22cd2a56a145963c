"""What connects a device to the others: its node, its neighbours and its identity."""

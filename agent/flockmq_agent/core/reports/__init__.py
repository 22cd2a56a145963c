"""The report of a device, which `flockmq status` shows."""

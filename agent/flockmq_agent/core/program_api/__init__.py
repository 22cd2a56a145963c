"""Messages and streams for Python programs, which `flockmq.Node` and `flockmq.Device` both offer."""

"""The command line program `flockmq`."""

"""Runs the program `flockmq` as `python -m flockmq.cli`."""

from flockmq.cli.start import main

main()

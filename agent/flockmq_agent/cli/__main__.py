"""Runs the program `flockmq` as `python -m flockmq_agent.cli`."""

from flockmq_agent.cli.start import main

main()

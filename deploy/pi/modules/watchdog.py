"""Runs the agent's watchdog as `flockmq_agent.cli.board.watchdog`, where the wheel puts this file.

That is its name in 0.16.0. A board stores the name with its swarm folder, and keeps it when flockmq is upgraded or
goes back.
"""

from flockmq.cli.board.watchdog import main

main()

"""Runs the installer's steps as `flockmq_agent.cli.board.installer_steps`, where the wheel puts this file.

That is their name in 0.16.0, so the installer of either release can install the other one, and go back.
"""

from flockmq.cli.board.installer_steps import main

main()

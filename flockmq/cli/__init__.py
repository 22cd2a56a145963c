"""The command line program `flockmq`.

Each entry imports only those below it:

    start.py      the entry point, and its error reporting
    board/        the steps of the Pi's installer, and the watchdog of a rover's agent
    program.py    the command tree
    commands/     a folder for each name in `--help`
    apps/         a swarm's folder on this machine, and the demos
    connection/   how a command connects to a device
    arguments.py  options that several commands share
    output/       text, JSON, tables and progress
    service/      the installed systemd service
"""

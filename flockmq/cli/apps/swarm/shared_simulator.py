"""The simulator that all rovers of a swarm share on this machine, if their folder has `shared_simulator.py`."""

from __future__ import annotations

from random import SystemRandom
from typing import TYPE_CHECKING, Final

from flockmq.cli.apps.demo.ports import is_free

if TYPE_CHECKING:
    from pathlib import Path

SCRIPT: Final = "shared_simulator.py"
NAME: Final = "simulator"
"""Stands for a rover's name before the lines of its output."""
PORT_VARIABLE: Final = "FLOCKMQ_SIMULATOR_PORT"
"""The environment variable with the port of 127.0.0.1 at which the simulator may listen for the agents."""
PORTS: Final = range(10_000, 20_000)
"""Below the kernel's ephemeral ports, so that nothing else takes the port before the simulator binds it."""


class SharedSimulator:
    """The simulator's file, which the user may add or delete at any time, and its port."""

    def __init__(self, folder: Path) -> None:
        self.script = folder / SCRIPT
        self.port = next(filter(is_free, SystemRandom().sample(PORTS, 100)))

    @property
    def exists(self) -> bool:
        """Whether the folder has a simulator."""
        return self.script.is_file()

    @property
    def environment(self) -> dict[str, str]:
        """The additional environment variables of the simulator and the agents."""
        return {PORT_VARIABLE: str(self.port)} if self.exists else {}

"""Sets up the flockmq device of a real rover, with mutual TLS, mDNS and amqtt."""

from __future__ import annotations

import random
import sys
from typing import TYPE_CHECKING, Final

from bench.rovers.agents import AMQTT_PORT
from bench.rovers.workload import name_of
from bench.swarm.roles import SITE
from flockmq.cli.apps.demo.fleet.identities import identity_of

if TYPE_CHECKING:
    from bench.common.processes import Processes

__all__ = ["prepare_device"]

_DEVICE: Final = """\
device = "{name}"
site = "{site}"
state = "state"
[tls]
identity = "{identity}"
[amqtt]
port = {port}
[discovery]
mdns = true
"""


def prepare_device(processes: Processes, rover: int, more: str = "") -> list[str]:
    """Write a rover's device.toml, with `more` at its end, and return the command that runs the device."""
    name = name_of(rover)
    identity = identity_of(processes.path, name)
    config = processes.directory(name) / "device.toml"
    config.write_text(
        _DEVICE.format(name=name, site=SITE, identity=identity, port=AMQTT_PORT) + more
    )
    shift_ns = random.Random(name).randrange(10**9)
    shifted = [sys.executable, "-m", "bench.rovers.shifted_clock", str(shift_ns)]
    return [*shifted, sys.executable, "-m", "flockmq", "run", "--config", str(config)]

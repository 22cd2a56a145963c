"""The swarm's folder, links and ports, as its docker-compose.yml has them."""

from __future__ import annotations

import sysconfig
from pathlib import Path
from typing import Final, NamedTuple

from flockmq_agent.apps.demo.ports import HTTP_PORT_OFFSET, TLS_PORT_OFFSET, first_port, is_free
from flockmq_agent.contract.errors import ConfigError

SITE: Final = "swarm"
MODEL: Final = "drive"
WEST: Final = ("r1", "r2", "r3")
EAST: Final = ("r4", "r5")
"""The two sides of the network partition."""
ROVERS: Final = WEST + EAST
DIALS: Final = {"r1": ("r2", "r3"), "r2": (), "r3": ("r2", "r4", "r5"), "r4": ("r5",), "r5": ()}
"""By rover: the neighbours that it dials."""
AMQTT_PORT: Final = 1901
PAGE_PORT: Final = 8101
"""The usual ports of the first rover. They are those of Compose, so the manual's commands work with both."""


class Ports(NamedTuple):
    """The ports of one rover."""

    amqtt: int
    page: int
    tls: int


def choose_ports(wanted: int | None) -> dict[str, Ports]:
    """Return each rover's ports: the usual ones if they are free and no others are wanted, or else as in other demos.

    Raises:
        PortUnavailableError: A port is invalid or in use.
    """
    first = first_port(ROVERS, wanted)
    amqtt, page = AMQTT_PORT, PAGE_PORT
    usual = (port + index for port in (amqtt, page) for index in range(len(ROVERS)))
    if wanted is not None or not all(map(is_free, usual)):
        amqtt, page = first, first + HTTP_PORT_OFFSET
    return {
        rover: Ports(amqtt + index, page + index, first + TLS_PORT_OFFSET + index)
        for index, rover in enumerate(ROVERS)
    }


def find_folder() -> Path:
    """Return `deploy/swarm` of the clone from which flockmq runs, or else the copy that a wheel has installed.

    Raises:
        ConfigError: There is neither.
    """
    in_clone = Path(__file__).resolve().parents[4] / "deploy" / "swarm"
    installed = Path(sysconfig.get_path("data"), "share", "flockmq", "swarm")
    for folder in (in_clone, installed):
        if (folder / "rover.toml").is_file():
            return folder
    raise ConfigError(f"the swarm's files are not in {installed}; run `make demo` in a clone")

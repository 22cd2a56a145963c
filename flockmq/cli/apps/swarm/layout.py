"""The names, links and ports of a swarm's rovers, which are the same on this machine and in Compose."""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.cli.apps.demo.ports import HTTP_PORT_OFFSET, TLS_PORT_OFFSET, first_port, is_free
from flockmq_agent.contract.errors import ConfigError

if TYPE_CHECKING:
    from collections.abc import Sequence

SITE: Final = "swarm"
MODEL: Final = "drive"
ROVERS: Final = ("r1", "r2", "r3", "r4", "r5")
"""The template's site, model and rovers."""
ROVERS_MAX: Final = 32
"""Maximum rovers on one machine. With their agents, they take about 5 GB of memory."""
AMQTT_PORT: Final = 1901
PAGE_PORT: Final = 8101
"""The usual ports of the first rover. They are those of Compose, so the manual's commands work with both."""


class Ports(NamedTuple):
    """The ports of one rover."""

    amqtt: int
    page: int
    tls: int


def name_rovers(count: int, names: Sequence[str] = ()) -> tuple[str, ...]:
    """Return so many names: first those that are passed, and then r1, r2 and so on.

    Raises:
        ConfigError: The count is out of range.
    """
    if not 1 <= count <= ROVERS_MAX:
        raise ConfigError(f"a swarm on one machine has 1 to {ROVERS_MAX} devices, not {count}")
    numbered = (f"r{number}" for number in range(1, count + 1))
    return tuple(dict.fromkeys((*names, *numbered)))[:count]


def sides(rovers: Sequence[str]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the western and the eastern rovers, which a network partition separates."""
    middle = (len(rovers) + 1) // 2
    return tuple(rovers[:middle]), tuple(rovers[middle:])


def dials(rovers: Sequence[str]) -> dict[str, tuple[str, ...]]:
    """Return the neighbours that each rover dials.

    The last western rover is the gateway between the sides, and dials all others. These form a chain on each side.
    """
    (*west, gateway), east = sides(rovers)
    neighbours: dict[str, tuple[str, ...]] = dict.fromkeys(rovers, ())
    neighbours |= {rover: (after,) for side in (west, east) for rover, after in pairwise(side)}
    return neighbours | {gateway: (*west, *east)}


def choose_ports(rovers: Sequence[str], requested_port: int | None) -> dict[str, Ports]:
    """Return each rover's ports: the usual ones if they are free and no others are wanted, or else as in other demos.

    Raises:
        PortUnavailableError: A port is invalid or in use.
    """
    page_offset = max(HTTP_PORT_OFFSET, len(rovers))
    first = first_port(rovers, requested_port, page_offset)
    amqtt, page = AMQTT_PORT, PAGE_PORT
    usual = (port + index for port in (amqtt, page) for index in range(len(rovers)))
    if requested_port is not None or not all(map(is_free, usual)):
        amqtt, page = first, first + page_offset
    return {
        rover: Ports(amqtt + index, page + index, first + TLS_PORT_OFFSET + index)
        for index, rover in enumerate(rovers)
    }


WEST, EAST = sides(ROVERS)

"""Checks the options of `flockmq broker`, which is not encrypted and therefore only listens on loopback."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.addresses import Address, AddressError, is_loopback, parse_address
from flockmq_broker.api.node import Neighbour
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Iterable


def check_broker(name: str, host: str) -> None:
    """Check that the name is a valid id and the host a loopback address.

    Raises:
        ConfigError: The name or the host is invalid.
    """
    if not is_id(name):
        raise ConfigError(
            f"--name {name} is not a valid id; use 1 to 32 characters of a-z, 0-9 and -"
        )
    if not is_loopback(host):
        raise ConfigError(
            f"--host {host} can be reached from other machines, and this broker is not encrypted; "
            "use 127.0.0.1, or `flockmq run` with plain_listen = true in [broker] of device.toml"
        )


def parse_neighbours(own_name: str, texts: Iterable[str]) -> list[Neighbour]:
    """Parse neighbours given as `name=host:port`.

    Raises:
        ConfigError: A neighbour is malformed, or is not on this machine.
    """
    neighbours: list[Neighbour] = []
    for text in texts:
        name, _, address = text.partition("=")
        try:
            where = parse_address(address, tls=False)
        except AddressError:
            where = Address("")
        if not is_id(name) or not where.port:
            raise ConfigError(
                f"--neighbour {text} is not name=host:port; for example, write kitchen=127.0.0.1:1883"
            )
        if name == own_name:
            raise ConfigError(f"--neighbour {text}: {name} is the name of this broker itself")
        if any(name == other.name for other in neighbours):
            raise ConfigError(f"--neighbour {text}: {name} is given twice")
        if not is_loopback(where.host):
            raise ConfigError(
                f"--neighbour {text} is on another machine, and this broker is not encrypted; "
                "use `flockmq run` with [tls], or plain_listen = true, in device.toml"
            )
        neighbours.append(Neighbour(name, *where))
    return neighbours

"""Argument validation for the public API, so that an error names the argument instead of an internal line."""

from __future__ import annotations

from flockmq_agent.contract.errors import ConfigError
from flockmq_broker.api.node import Neighbour
from flockmq_broker.api.topics import is_id

PORT_MAX = 65_535


def check_name(name: object) -> None:
    """Raise ConfigError unless `name` is a valid id for a device or a site."""
    if not isinstance(name, str) or not is_id(name):
        raise ConfigError(
            f"the name {name!r} is not a valid id; use 1 to 32 characters of a-z, 0-9 and -"
        )


def check_port(port: object) -> None:
    """Raise ConfigError unless `port` is a port number. A string of digits, as from a command line, is accepted."""
    if isinstance(port, bool) or not str(port).isdecimal() or int(str(port)) > PORT_MAX:
        raise ConfigError(f"port {port!r} is not between 0 and {PORT_MAX}")


def check_neighbour(neighbour: object, device: str, where: str) -> None:
    """Raise ConfigError unless `device` can dial `neighbour`. `where` begins the message about a wrong type."""
    if not isinstance(neighbour, Neighbour):
        raise ConfigError(f"{where} {neighbour!r}; write flockmq.Neighbour(name, host, port)")
    check_name(neighbour.name)
    if neighbour.name == device:
        raise ConfigError(f"the neighbour {device} is this node itself; remove it")
    check_text(neighbour.host, f"the host of {neighbour.name}")
    check_port(neighbour.port)


def check_text(value: object, what: str) -> None:
    """Raise TypeError unless `value` is a string. `what` names the argument in the message."""
    if not isinstance(value, str):
        raise TypeError(f"{what} must be a string, not {value!r:.80}")

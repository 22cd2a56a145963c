"""Results of the checks of `flockmq doctor`."""

from __future__ import annotations

import socket
from typing import Literal, NamedTuple


class Finding(NamedTuple):
    """The result of one check, with advice if there is a problem."""

    state: Literal["ok", "warn", "missing"]
    what: str
    advice: str = ""


def check_port(host: str, port: int, key: str = "") -> Finding:
    """Check whether a device can listen on a port, which `key` sets."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError as error:
            return Finding(
                "warn",
                f"port {port} on {host} cannot be used: {error.strerror}",
                f"`ss -ltnp 'sport = :{port}'` shows which program uses it: stop it unless it is this device, or "
                f"choose another port{key and f' with {key}'}",
            )
    return Finding("ok", f"port {port} on {host} is free")

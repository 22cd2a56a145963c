"""The device on the authority's own machine. `flockmq fleet init --device` creates it; invited devices link to it."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flockmq.cli.commands.fleet.default_site import default_site
from flockmq.cli.commands.fleet.new_config import write_config
from flockmq.cli.output.text import print_line
from flockmq.cli.service.service_files import CONFIG
from flockmq.cli.service.systemd import how_to_start
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.paths import path_exists
from flockmq_broker.api.errors import AuthorityUnusable
from flockmq_broker.api.node import own_addresses
from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import AUTHORITY_FILE, KEY_FILE, Authority, Role, check_name

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config

IDENTITY: Final = Path("identity")


def check_own_device(name: str) -> None:
    """Check that this machine can become a device, before a fleet is created for it.

    Raises:
        AuthorityUnusable: The name is not valid, or there is an identity already.
    """
    check_name(name, "a member")
    if path_exists(IDENTITY / KEY_FILE):
        raise AuthorityUnusable(
            f"{IDENTITY} already contains an identity, so there is a device here; run the command in another folder, "
            "or without --device"
        )


def make_own_device(directory: Path, name: str) -> None:
    """Make this machine a device of the fleet, with the same files as `flockmq fleet enroll`.

    Raises:
        SecretUnusable: The identity cannot be written.
    """
    now_ms = wall_ms()
    try:
        hosts = asyncio.run(own_addresses("0.0.0.0"))  # noqa: S104 - the address selects all interfaces; nothing is bound
    except OSError:
        hosts = []  # there is no network yet
    with Authority.at(directory, now_ms) as authority:
        authority.create_identity_folder(IDENTITY, name, Role.DEVICE, now_ms, hosts=hosts)
    print_line(f"this machine is its device {name}")
    write_config(name, default_site(directory), [], IDENTITY, CONFIG)
    print_line(f"start it with {how_to_start(CONFIG)}")


def own_device(authority_pem: bytes) -> Config | None:
    """Return the settings of this machine's device, if it belongs to this authority and others can link to it."""
    try:
        config = load(CONFIG)
        if config.tls is None or is_loopback(config.tls.host) or not config.tls.port:
            return None
        trusted = (Path(config.tls.identity) / AUTHORITY_FILE).read_bytes()
    except (ConfigError, OSError):
        return None
    return config if trusted == authority_pem else None

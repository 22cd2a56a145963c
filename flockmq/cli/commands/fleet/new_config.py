"""Generates the device.toml of a newly enrolled device.

An existing file is never changed: the lines that it lacks are printed instead.
"""

from __future__ import annotations

import contextlib
import json
import tomllib
from pathlib import Path
from typing import TYPE_CHECKING, Final

from flockmq.cli.output.text import print_line
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config import default_ports
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.config.paths import path_exists
from flockmq_broker.api.errors import SecretUnusable
from flockmq_broker.api.runtime import write_file

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

PAGE: Final = "[http]\n"
"""The table that enables the device's web page, for browsers on the same machine."""


def write_config(
    name: str, site: str, seeds: Sequence[str], identity: Path, config: Path, backbone: str = ""
) -> None:
    """Create device.toml for a new device, or print the lines that an existing file lacks.

    Args:
        name: The device's id.
        site: The device's site.
        seeds: `host:port` of devices to link to, in addition to those found by mDNS.
        identity: The device's identity folder.
        config: Path of device.toml.
        backbone: Address of the backbone, if the device is a gateway.
    """
    where = identity.absolute()
    with contextlib.suppress(ValueError):  # outside the folder of device.toml: keep the full path
        where = where.relative_to(config.absolute().parent)
    tables = _tables(name, site, seeds, where)
    if backbone:
        tables["bridge"] = (
            f'[[bridge]]\nname = "backbone"\nhost = {json.dumps(backbone)}\nsites = true\n'
        )
    if not path_exists(config):
        _create(config, "\n".join([*tables.values(), *default_ports.TABLES, PAGE]))
    elif missing := _missing_tables(config, tables, identity):
        print_line(
            f"{config} already exists and was not changed. Add these lines to it, and remove other values of the same "
            f"keys; without them the device does not join, or is not encrypted:\n\n{missing}"
        )


def _create(config: Path, text: str) -> None:
    """Write device.toml, or print it on failure: enrolment cannot be repeated, since the code works only once."""
    try:
        write_file(config, text.encode())
    except SecretUnusable as error:
        print_line(f"{error}. Create it with these lines:\n\n{text}")


def _tables(name: str, site: str, seeds: Sequence[str], identity: Path) -> dict[str, str]:
    """Return the tables of this device's device.toml; JSON strings and lists of strings are valid TOML."""
    seeds_line = f"seeds = {json.dumps(seeds)}\n" if seeds else ""
    return {
        "": f"device = {json.dumps(name)}\nsite = {json.dumps(site)}\n",
        "tls": f"[tls]\nidentity = {json.dumps(str(identity))}\n",
        "discovery": f"[discovery]\nmdns = true\n{seeds_line}",
    }


def _missing_tables(config: Path, tables: Mapping[str, str], identity: Path) -> str:
    """Return the tables that an existing device.toml lacks, or has with other values."""
    try:
        existing = load(config)
    except ConfigError as error:
        print_line(f"{config} cannot be used: {error}")
        return "\n".join(tables.values())
    expected = tomllib.loads(tables[""])
    matches = {
        "": (existing.device, existing.site) == (expected["device"], expected["site"]),
        "tls": existing.tls is not None
        and Path(existing.tls.identity).resolve() == identity.resolve(),
        "discovery": bool(
            existing.neighbour
            or existing.hub
            or existing.discovery.seeds
            or existing.discovery.mdns
        ),
        "bridge": any(bridge.sites for bridge in existing.bridge),
    }
    return "\n".join(text for name, text in tables.items() if not matches[name])

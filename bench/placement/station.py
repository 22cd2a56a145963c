"""A flockmq device at the emulated access point."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from bench.models.model_device import SITE
from bench.radio.access_point import address_of
from flockmq.cli.apps.demo.fleet.identities import identity_of

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

__all__ = ["station_config"]


def station_config(names: Sequence[str], name: str, fleet: Path) -> dict[str, Any]:
    """Return the settings of one of these stations. It has TLS, and dials all stations before it."""
    earlier = enumerate(names[: names.index(name)], 1)
    return {
        "device": name,
        "site": SITE,
        "state": str(fleet / f"state-{name}"),
        "tls": {"identity": str(identity_of(fleet, name))},
        "neighbour": [{"name": other, "host": address_of(number)} for number, other in earlier],
    }

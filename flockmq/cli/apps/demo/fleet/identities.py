"""Creates a temporary fleet: an authority, and the identities of the devices, an operator and a viewer.

With these, the demo uses mutual TLS like a real fleet. The keys are deleted with their directory.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.api.runtime import wall_ms
from flockmq_broker.api.security import Authority, Role

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

DESK: Final = "desk"
"""Name of the operator who signs model versions."""
VIEWER: Final = "viewer"
"""Name and role of the viewer."""


def identity_of(directory: Path, name: str) -> Path:
    """Return the identity folder of a member."""
    return directory / f"identity-{name}"


def make_fleet(directory: Path, fleet: str, devices: Iterable[str]) -> None:
    """Create the authority, and identities for the devices, an operator and a viewer.

    Raises:
        FlockmqError: A file cannot be written.
    """
    now_ms = wall_ms()
    Authority.create(directory / "ca", fleet, now_ms)
    members = [(name, Role.DEVICE) for name in devices]
    members += [(DESK, Role.OPERATOR), (VIEWER, Role.VIEWER)]
    with Authority.at(directory / "ca", now_ms) as authority:
        for name, role in members:
            authority.create_identity_folder(identity_of(directory, name), name, role, now_ms)

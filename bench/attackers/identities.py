"""Identities for `attacks`: the devices of the fleet, and members that are expired, revoked or foreign."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq.cli.apps.demo.fleet.identities import identity_of
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.limits import DAY_MS, GRACE_DAYS, LIFE_DAYS
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.trust import Trust
from flockmq_broker.services.credentials import system_moment

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["make_identities"]

_DEVICES: Final = ("a", "b", "c", "e")
_LONG_AGO_MS: Final = (GRACE_DAYS + 2) * DAY_MS


def make_identities(directory: Path) -> None:
    """Create the identities.

    Devices are a, b, c and e; `screen` is a viewer, `old` has expired, `gone` is revoked, and `spy` belongs to another
    fleet.

    Raises:
        FlockmqError: A file cannot be written.
    """
    now_ms = wall_ms()
    for fleet in ("city", "other"):
        Authority.create(directory / f"ca-{fleet}", fleet, now_ms)
    with Authority.at(directory / "ca-other", now_ms) as authority:
        authority.create_identity_folder(identity_of(directory, "spy"), "spy", Role.DEVICE, now_ms)
    with Authority.at(directory / "ca-city", now_ms) as authority:

        def join(name: str, role: Role, at_ms: int, days: float = LIFE_DAYS) -> None:
            authority.create_identity_folder(
                identity_of(directory, name), name, role, at_ms, days=days
            )

        join("gone", Role.DEVICE, now_ms)
        join("old", Role.DEVICE, now_ms - _LONG_AGO_MS, days=1)
        authority.revoke("gone", now_ms)
        join("screen", Role.VIEWER, now_ms)
        for name in _DEVICES:
            join(name, Role.DEVICE, now_ms)
            trust = Trust(identity_of(directory, name), system_moment)
            trust.adopt_revocations(authority.revocation_list(now_ms))

"""The access-control table for all interfaces of a device, and for the backbone broker between sites.

A client's kind follows from its certificate, its password or where it connects from, never from its name.
`permissions.py` determines which right a topic needs. docs/features/access.md shows this table, the backbone's access
rules are generated from it (`fleet/backbone/backbone_acl.py`), and a test tries each cell at each interface.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Final

from flockmq_broker.security.identity.member import Role

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq_broker.security.identity.member import Identity


class ClientKind(StrEnum):
    """Kinds of clients: the columns of the table."""

    PROGRAM = "the device or its program"
    """A program on the device, a user of it with the role `device`, or the device's own certificate."""
    ALONE = "the same without `[tls]`"
    """A program on a device without identities, where nobody can authenticate as an operator."""
    OPERATOR = "operator"
    DEVICE = "another device"
    """Another device of the same site."""
    VIEWER = "viewer"


class Right(StrEnum):
    """Things that clients may do: the rows of the table."""

    READ = "subscribe, read the dashboard and metrics"
    OTHER = "publish on topics that no other row lists"
    LOCAL = "publish on `local/`"
    OWN = "publish on the device's topics, such as `sensor/`"
    CALLS = "call and answer in the device's name"
    ALERTS = "publish on topics that all devices write, such as `alert/`, and messages with an alert's mark"
    SIGNED = "publish on the operators' topics, such as `model/`, `setting/` and `revocation/`"
    INFER = "use models over HTTP and gRPC"
    MANAGE = "teach labels and start calibrations on the dashboard; without `[tls]`, save there"
    OPERATE = "release any robot of the site; save and roll back with the dashboard's operator key"
    SITE = "at the broker between sites: publish its own site's topics, except those of operators"
    SITES = "there: publish all topics of all sites"


RIGHTS: Final[Mapping[ClientKind, frozenset[Right]]] = {
    ClientKind.PROGRAM: frozenset(Right) - {Right.SIGNED, Right.OPERATE, Right.SITES},
    ClientKind.ALONE: frozenset(Right),
    ClientKind.OPERATOR: frozenset(Right) - {Right.OWN},
    ClientKind.DEVICE: frozenset({Right.READ, Right.OTHER, Right.INFER, Right.SITE}),
    ClientKind.VIEWER: frozenset({Right.READ}),
}


def kind_of(client: Identity | None, device: str, *, secured: bool) -> ClientKind:
    """Classify a client.

    Args:
        client: The client's identity by certificate or password; None: a program on the device.
        device: The device that the client is connected to.
        secured: Whether the device belongs to a fleet with identities.
    """
    if client is None:
        return ClientKind.PROGRAM if secured else ClientKind.ALONE
    if client.role is Role.DEVICE:
        return ClientKind.PROGRAM if client.name == device else ClientKind.DEVICE
    return ClientKind.OPERATOR if client.role is Role.OPERATOR else ClientKind.VIEWER


def may(client: Identity | None, right: Right, device: str, *, secured: bool) -> bool:
    """Return whether a client of a device has a right; the arguments are those of `kind_of`."""
    return right in RIGHTS[kind_of(client, device, secured=secured)]

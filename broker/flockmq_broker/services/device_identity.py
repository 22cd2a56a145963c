"""Loads the identity with which a device accepts TLS connections."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.base.errors import IdentityUnusable
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.identity.tls import serve_tls_1_2
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.security.trust import TlsAt, Trust
from flockmq_broker.services.credentials import system_moment

if TYPE_CHECKING:
    from pathlib import Path


def load_device_identity(
    device: str,
    folder: Path,
    host: str,
    port: int,
    strength: TagStrength = TagStrength.MAC,
    *,
    tls_1_2: bool = False,
    steady_kbit_s: int | None = None,
) -> TlsAt:
    """Load a device's certificate, and return the settings of its TLS listener.

    Args:
        device: The device's id, which must be in the certificate.
        folder: The device's identity folder.
        host: Address to listen on.
        port: TCP port to listen on.
        strength: How bundles prove their origin.
        tls_1_2: Whether clients may use TLS 1.2.
        steady_kbit_s: The constant rate to which each link is padded; None for no padding.

    Raises:
        IdentityUnusable: The certificate or the key cannot be used, or belongs to another device.
    """
    trust = Trust(folder, system_moment)
    check_device_identity(device, folder, trust)
    if tls_1_2:
        serve_tls_1_2(trust.server)
    return TlsAt(trust, host, port, trust.seals(strength), steady_kbit_s)


def check_device_identity(device: str, folder: Path, trust: Trust) -> None:
    """Check that the certificate from a folder lets a device with this id link to the mesh.

    Raises:
        IdentityUnusable: The certificate has another role or another name.
    """
    fleet, name, role = trust.identity
    if role is not Role.DEVICE:
        raise IdentityUnusable(
            f"the certificate in {folder} belongs to {role} {name} of fleet {fleet}, but only the role device can link "
            "to the mesh; create such an identity with `flockmq fleet enroll` or `flockmq fleet issue NAME`, or use "
            "this one with an MQTT client"
        )
    if name != device:
        raise IdentityUnusable(
            f"the certificate in {folder} belongs to {role} {name} of fleet {fleet}, but this is device {device}; "
            "correct the name or the identity folder, or create a new identity with `flockmq fleet enroll`"
        )

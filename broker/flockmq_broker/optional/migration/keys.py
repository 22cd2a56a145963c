"""Session keys: the hashes under which the directory lists the sessions of a client."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.wire.hashes import text_hash

if TYPE_CHECKING:
    from flockmq_broker.server.admission.admitted_client import AdmittedClient


def session_key(name: str, client: AdmittedClient) -> int | None:
    """Return the hash of a session's name and its client's roles.

    Returns None if this device's plugins took part in admitting the client, so that its session must not migrate.
    """
    if client.stays_on_device:
        return None
    by_certificate = "" if client.holder is None else client.holder.identity.role
    by_password = "" if client.user is None else client.user.role
    return text_hash(f"{name}\0{by_certificate}\0{by_password}") >> 11


def unclaimed_key(name: str) -> int:
    """Return the key of a session whose client has not connected since the upgrade, so that its roles are unknown."""
    return text_hash(name) >> 11

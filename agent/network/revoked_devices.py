"""Removes devices from the world whose certificates are revoked: their lessons, their reports about models, and more.

They will not return, and in a fleet with identities nobody else may delete their status, so it would stay for ever.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq.agent.world.world import World
    from flockmq.broker.signing.bundle_tags import BundleAuthenticator

__all__ = ["remove_revoked"]


def remove_revoked(world: World, seals: BundleAuthenticator) -> None:
    """Remove what revoked devices have said. Their status stays until they are reported as lost, for MQTT clients."""
    revoked = seals.revoked_devices()
    if not revoked:
        return
    world.remove_statements(revoked)
    status = world.snapshot().status
    for name in revoked & status.keys():
        if status[name].state != "up":
            world.remove_device(name)

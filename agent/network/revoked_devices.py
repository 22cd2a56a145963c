"""Removes devices from the world whose certificates are revoked.

They will not return, and in a fleet with identities nobody else may delete their status, so it would stay for ever.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq.agent.world.world import World
    from flockmq.broker.signing.bundle_tags import BundleAuthenticator

__all__ = ["remove_revoked"]


def remove_revoked(world: World, seals: BundleAuthenticator) -> None:
    """Remove the devices that are not up and of which every known certificate is revoked."""
    silent = {name for name, status in world.snapshot().status.items() if status.state != "up"}
    if not silent:
        return
    signers = [signer for number in seals.signers if (signer := seals.signers.get(number))]
    valid = {signer.name for signer in signers if not seals.models.is_revoked(signer.serial)}
    for name in silent.intersection(signer.name for signer in signers) - valid:
        world.remove_device(name)

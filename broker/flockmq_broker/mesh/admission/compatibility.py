"""Adapts bundles for neighbours that run release 0.1.0.

A retained value that replaces a value from a fast clock gets a stamp in the future, and a bundle of its own. Release
0.1.0 delays such a bundle and everything after it on the lane. Such a neighbour is therefore sent an expired bundle
with a current stamp, which only fills the position in the sequence. The value itself follows when the two devices
reconcile their retained maps.

A neighbour that has not sent a BOOT_ID is assumed to run release 0.1.0.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.tables.log import EncodedBundle
from flockmq_broker.mesh.wire.tags import with_tag

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState


def adapt_for_0_1_0(state: MeshState, stored: EncodedBundle, now_ns: int) -> EncodedBundle:
    """Return the bundle, or an expired one instead if this device stamped it ahead of its clock."""
    header, present = stored.header, max(state.clock.last, state.clock.read(now_ns))
    if header.origin != state.device or wall_ms_of(header.clock) <= wall_ms_of(present):
        return stored
    header = header._replace(clock=present, lifetime_ms=1)
    return EncodedBundle(
        *with_tag(header, stored.body, state.authenticator), stored.body, now_ns, stored.hops
    )

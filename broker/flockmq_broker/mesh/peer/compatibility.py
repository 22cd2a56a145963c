"""Adapts bundles for neighbours that run release 0.1.0.

A retained value that replaces one from a fast clock gets a stamp ahead of the present, and a bundle of its own. Release
0.1.0 delays such a bundle and everything after it on the lane. It is therefore sent an expired bundle with a present
stamp, which only fills the place in the sequence. The value itself follows when the two devices compare their retained
maps.

Neighbours that have not sent a BOOT_ID run that release.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.spread.log import Stored
from flockmq_broker.mesh.wire.tags import with_tag

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import State

__all__ = ["adapt_for_0_1_0"]


def adapt_for_0_1_0(state: State, stored: Stored, now_ns: int) -> Stored:
    """Return the bundle, or an expired one instead if this device stamped it ahead of its clock."""
    header, present = stored.header, max(state.clock.last, state.clock.read(now_ns))
    if header.origin != state.device or header.clock <= present:
        return stored
    header = header._replace(clock=present, lifetime_ms=1)
    return Stored(
        *with_tag(header, stored.body, state.authenticator), stored.body, now_ns, stored.hops
    )

"""Keeps a wrong clock from silently expiring a signed retained value that arrives late.

Each device expires a value by itself and keeps its version, so reconciliation cannot find a value that has expired too
early. The sender therefore states the remaining lifetime. No signature covers that statement, so it never changes the
lifetime of a signed value, which follows from the stamp. But if the two contradict each other, the value is refused
rather than stored as expired. The maps then differ, so the status names the topic, and the value is offered again
until the clock is set.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Message


def proven_published_ns(
    state: MeshState, value: Message, left_ms: int | None, now_ns: int
) -> int | None:
    """Return when a signed value was published; None if it has expired here, but has `left_ms` at its sender."""
    published_ns = state.published_ns(value, now_ns)
    return None if left_ms and state.has_expired(value, published_ns, now_ns) else published_ns

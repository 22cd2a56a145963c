"""Finds when a retained value was published, and so when it expires.

A wrong clock must not silently expire a signed value that arrives late. Each device expires a value by itself and keeps
its version, so reconciliation cannot find a value that has expired too early. The sender therefore states the remaining
lifetime. No signature covers that statement, so it never changes the lifetime of a signed value, which follows from the
stamp. But if the two contradict each other, the value is refused rather than stored as expired. The maps then differ,
so the status names the topic, and the value is offered again until the clock is set.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_broker.mesh.limits import MS
from flockmq_broker.mesh.wire.expiry import expiry_ms

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Message


def retained_lifetime(
    state: MeshState, topic: str, properties: bytes, lifetime_ms: int, clock: int
) -> int:
    """Return the bundle lifetime for a retained publish. The value's properties still hold its expiry.

    The lifetime is 0 if the value needs a proof, since a bundle that expires cannot be a proof. It is also 0 if the
    stamp is ahead of the clock, since other devices infer this device's clock from the stamps of bundles that
    expire (`origin_clocks.py`).
    """
    authenticator = state.authenticator
    needs_proof = authenticator is not None and authenticator.needs_proof(topic)
    is_ahead = clock > state.clock.last
    return 0 if is_ahead or (properties and needs_proof) else lifetime_ms


def published_ns_of(
    state: MeshState, message: Message, now_ns: int, left_ms: int | None = None
) -> int:
    """Return a message's publish time on the monotonic clock; 0 if it does not expire.

    The time follows from `left_ms`, the remaining lifetime. Only if that is unknown does it follow from the stamp,
    which is right only if the origin's clock agrees with this device's.
    """
    if not (lifetime_ms := expiry_ms(message.properties)):
        return 0
    if left_ms is None:
        left_ms = lifetime_ms + state.clock.ahead_ms(message.clock, now_ns)
    return now_ns + min(0, left_ms - lifetime_ms) * MS


def has_expired(message: Message, published_ns: int, now_ns: int) -> bool:
    """Return whether the message expiry interval of a message has passed since `published_ns`."""
    return 0 < expiry_ms(message.properties) <= (now_ns - published_ns) // MS


def proven_published_ns(
    state: MeshState, value: Message, left_ms: int | None, now_ns: int
) -> int | None:
    """Return when a signed value was published; None if it has expired here, but has `left_ms` at its sender."""
    published_ns = published_ns_of(state, value, now_ns)
    return None if left_ms and has_expired(value, published_ns, now_ns) else published_ns

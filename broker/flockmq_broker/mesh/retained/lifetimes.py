"""Decides how much lifetime remains of a retained value that arrives late.

Each device expires a value by itself and keeps its version, so reconciliation cannot find a value that has expired too
early. The lifetime must therefore be right on arrival. A value's stamp gives its age only while clocks agree, so the
sender states the remaining lifetime, which does not depend on any wall clock.

No signature covers that statement. Where a value needs a proof, it is checked against the signed stamp. A value that
fails the check is refused rather than stored as expired: the maps then differ, so the status names the topic, and the
value is offered again until the clock is set.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.limits import REPLAY_MARGIN_MS
from flockmq_broker.mesh.wire.expiry import expiry_ms

if TYPE_CHECKING:
    from flockmq_broker.mesh.state import MeshState
    from flockmq_broker.mesh.wire.bundle import Header, Message

_AGE_ERROR_MS: Final = 2_000
"""Two ages of a stamp count as equal within this time, since another device's clock is known only up to the delay of
its messages. The value is an estimate."""


def _is_stamp_reliable(state: MeshState, origin: str, stamp: int, now_ns: int) -> bool:
    """Return whether this device's clock can tell the age of a stamp.

    It cannot if the stamp is in the future, or if the origin's clock gives another age. The neighbours' clocks stand
    in for that of an origin that has not been heard.
    """
    clocks, age_ms = state.origin_clocks, -state.clock.ahead_ms(stamp, now_ns)
    ages_ms = [clocks.stamp_age_ms(origin, stamp, now_ns)]
    if ages_ms[0] is None:
        ages_ms = [clocks.stamp_age_ms(name, stamp, now_ns) for name in state.peers]
    return age_ms >= -_AGE_ERROR_MS and all(
        each is None or abs(each - age_ms) <= _AGE_ERROR_MS for each in ages_ms
    )


def is_alive_by_stamp(state: MeshState, header: Header, message: Message, now_ns: int) -> bool:
    """Return whether to accept a resent message whose bundle states no remaining lifetime.

    A retained value whose age is in doubt is left to reconciliation, which does state it.
    """
    if not expiry_ms(message.properties):
        return True
    if message.retained and not _is_stamp_reliable(state, header.origin, header.clock, now_ns):
        return False
    return not state.has_expired(message, state.made_ns(message, now_ns), now_ns)


def proven_made_ns(
    state: MeshState, header: Header, value: Message, left_ms: int | None, now_ns: int
) -> int | None:
    """Return when a signed value was published, like `MeshState.made_ns`; None if it must be refused as a replay.

    `left_ms` is the remaining lifetime that the sender states, if any. It cannot shorten the life of a value whose
    stamp is reliable, nor revive one that is long expired by both this device's clock and the origin's.
    """
    lifetime_ms, stamped_ns = expiry_ms(value.properties), state.made_ns(value, now_ns)
    if left_ms is None or not lifetime_ms:
        return stamped_ns
    origin, stamp = header.origin, header.clock  # a will's own stamp may be far older
    age_ms = -state.clock.ahead_ms(stamp, now_ns)
    if (origin_age_ms := state.origin_clocks.stamp_age_ms(origin, stamp, now_ns)) is not None:
        age_ms = min(age_ms, origin_age_ms)
    if left_ms and age_ms > lifetime_ms + REPLAY_MARGIN_MS:
        state.counters["replayed"] += 1
        return None
    stated_ns = state.made_ns(value, now_ns, left_ms)
    if _is_stamp_reliable(state, origin, stamp, now_ns):
        return max(stated_ns, stamped_ns)
    return stated_ns

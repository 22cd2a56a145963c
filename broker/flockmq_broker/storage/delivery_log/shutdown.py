"""Extracts from the mesh's stored state the times that `early_expiry.py` needs after a reboot."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, NamedTuple

from flockmq_broker.mesh.clocks.clock import wall_ms_of
from flockmq_broker.mesh.tables.counting import counted_messages
from flockmq_broker.mesh.wire.bundle import InvalidBundleError, decode_header

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import RestoredState


class Shutdown(NamedTuple):
    """What the mesh had stored before a reboot. All times are wall times."""

    last_ms: int
    retained: Counter[int]
    own: Counter[int]
    """The numbers of retained values, and of own messages that are kept for neighbours, by expiry time."""


def shutdown_of(mesh: RestoredState) -> Shutdown | None:
    """Return the stored times of the mesh; None unless the machine has rebooted since they were stored."""
    if not mesh.restart.rebooted or not mesh.clock_bound:
        return None
    own: Counter[int] = Counter()
    for bundle in {(bundle.lane, bundle.position): bundle for bundle in mesh.own}.values():
        try:
            header = decode_header(bundle.head)
        except InvalidBundleError:  # the mesh reports it
            continue
        if header.lifetime_ms:
            own[wall_ms_of(header.clock) + header.lifetime_ms] += counted_messages(header)
    retained = Counter(map(wall_ms_of, mesh.retained_expiries.values()))
    return Shutdown(wall_ms_of(mesh.clock_bound), retained, own)

"""Keeps the QoS 2 packet ids of a client's sessions on different devices from colliding.

A client drops a PUBLISH whose id it holds, until a PUBREL releases that id. So each session continues far from the ids
of the one that it came from, and the ids that the client may hold from another session are released.
"""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Final

from flockmq_broker.mqtt.client_packets import QOS_MASK
from flockmq_broker.optional.migration.limits import RELEASED_MAX

if TYPE_CHECKING:
    from flockmq_broker.optional.migration.transfer.fetch import FetchedSession

_IDS: Final = 65_535
_SPARE_IDS: Final = 64
"""Extra packet ids to release, for messages that a replica lacks, such as retained ones. The value is an estimate."""


def distant_id(packet_id: int) -> int:
    """Return a random packet id, or 0, at least an eighth of their range away from another."""
    return (packet_id + _IDS // 8 + secrets.randbelow(_IDS * 3 // 4)) % _IDS


def doubtful_ids(fetched: FetchedSession) -> list[int]:
    """Return the ids that a killed owner may have left unreleased, if a replica does not know them."""
    state = fetched.state
    if state.is_exact or all(options & QOS_MASK < 2 for options in fetched.filters.values()):
        return []
    count = min(fetched.cursor.waiting + len(state.released) + _SPARE_IDS, RELEASED_MAX)
    return [(state.standing.packet_id - 1 + n) % _IDS + 1 for n in range(count)]


def ids_in_use(fetched: FetchedSession) -> list[int]:
    """Return the ids of a session's unfinished QoS 2 messages."""
    return [
        *fetched.state.released,
        *(entry.clock for entry in fetched.in_flight if entry.qos == 2),
    ]

"""Tells from a bundle's header how many published messages it holds (`tables/loss_counts.py`).

Some bundles hold only what devices send each other: notices about clients, requests for large values, and the parts of
a large message other than its last piece. These must not count as missing messages. An expired bundle has no body, and
the header has no spare field, so the header's stamp shows it: it ends in `LARGE_MARK`, like that of a placeholder.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.clock import LARGE_MARK

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Header

CLIENTS_TOPIC: Final = "flock/v1/clients"
"""The topic of the notices about clients (`topics/clients_topic.py`). They share no bundle with other messages."""


def uncounted_stamp(clock: int) -> int:
    """Return a header clock, in the same millisecond as `clock`, that excludes its bundle from message counts."""
    return clock | LARGE_MARK


def counted_stamp(clock: int) -> int:
    """Return `clock`, lowered by one if it would exclude the last piece of a large message from message counts."""
    return clock - 1 if clock & LARGE_MARK == LARGE_MARK else clock


def counted_messages(header: Header) -> int:
    """Return how many published messages a bundle holds; 0 if it has only the mesh's internal messages."""
    return 0 if header.clock & LARGE_MARK == LARGE_MARK else header.messages

"""Divides topic filters among SUBSCRIBE and UNSUBSCRIBE packets that every broker accepts."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

__all__ = ["in_packets"]

FILTERS_MAX: Final = 8
"""Filters in one packet. AWS IoT Core disconnects a client that sends more."""
HEAD_BYTES: Final = 13
"""The maximum length of a SUBSCRIBE without its filters, with a subscription identifier."""


def in_packets(filters: Iterable[str], packet_bytes_max: int) -> Iterator[list[str]]:
    """Yield the filters for each packet, given the broker's maximum packet size."""
    batch: list[str] = []
    size_bytes = HEAD_BYTES
    for name in filters:
        name_bytes = len(name.encode()) + 3  # with its length and its options
        if batch and (len(batch) >= FILTERS_MAX or size_bytes + name_bytes > packet_bytes_max):
            yield batch
            batch, size_bytes = [], HEAD_BYTES
        batch.append(name)
        size_bytes += name_bytes
    if batch:
        yield batch

"""Creates and checks many MQTT packets at once as byte arrays, so that the load costs less than the broker under test.

All messages of a load have the same topic length and payload size, so a stream is a table with one row per packet. Each
payload starts with its number, by which arrivals are checked. Expects a broker that changes only packet ids and flags.
Raises BenchFailed if a stream is not such a table.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np

from bench.common.processes import BenchFailed
from flockmq_broker.mqtt import packets

if TYPE_CHECKING:
    from numpy.typing import NDArray

    Bytes = NDArray[np.uint8]
    Numbers = NDArray[np.uint32]

__all__ = ["PAYLOAD_BYTES", "Received", "acknowledgements", "publishes"]

PAYLOAD_BYTES: Final = 130
PACKET_IDS: Final = 60_000


def publishes(topics: list[str], qos: int, count: int) -> Bytes:
    """Return PUBLISH packets numbered from 0, one row each.

    Args:
        topics: the topics, which take turns and have equal lengths.
        qos: the QoS of all.
        count: how many.
    """
    payload = bytes(PAYLOAD_BYTES)
    frames = [packets.encode_publish(topic, payload, qos) for topic in topics]
    templates = [np.frombuffer(frame, dtype=np.uint8) for frame in frames]
    table = np.stack(templates)[np.arange(count) % len(topics)]
    numbers = np.arange(count, dtype=">u4").view(np.uint8).reshape(count, 4)
    table[:, -PAYLOAD_BYTES : -PAYLOAD_BYTES + 4] = numbers
    if qos:
        ids = (np.arange(count) % PACKET_IDS + 1).astype(">u2").view(np.uint8).reshape(count, 2)
        at = _packet_id_at(table[0])
        table[:, at : at + 2] = ids
    return table


def _packet_id_at(packet: Bytes) -> int:
    """Return where a PUBLISH has its packet id, which follows the topic."""
    topic_at = 2
    while packet[topic_at - 1] & 0x80:  # the length of the packet continues
        topic_at += 1
    return topic_at + 2 + int.from_bytes(packet[topic_at : topic_at + 2].tobytes(), "big")


def acknowledgements(packet_ids: Bytes) -> bytes:
    """Return a PUBACK for each row of two bytes."""
    table = np.empty((len(packet_ids), 4), dtype=np.uint8)
    table[:, 0], table[:, 1] = 0x40, 2
    table[:, 2:] = packet_ids
    return table.tobytes()


class Received:
    """Checks what one subscriber received."""

    def __init__(self, like: Bytes, qos: int) -> None:
        self.count = 0
        self._width = like.shape[1]
        self._packet_id_at = _packet_id_at(like[0])
        self._qos = qos
        self._numbers: Numbers = np.zeros(len(like) + 1024, dtype=np.uint32)
        self._rest = b""

    def add(self, data: bytes) -> bytes:
        """Add data that was read; return the acknowledgements to send.

        Raises:
            BenchFailed: The data holds something other than the expected PUBLISH packets.
        """
        data = self._rest + data
        rows = len(data) // self._width
        self._rest = data[rows * self._width :]
        if not rows:
            return b""
        table = np.frombuffer(data, dtype=np.uint8, count=rows * self._width).reshape(rows, -1)
        if (table[:, 0] != 0x30 | self._qos << 1).any():
            raise BenchFailed("a broker sent something other than the messages of this load")
        numbers = np.ascontiguousarray(table[:, -PAYLOAD_BYTES : -PAYLOAD_BYTES + 4])
        room = self._numbers[self.count : self.count + rows]
        room[:] = numbers.view(">u4").ravel()[: len(room)]
        self.count += rows
        if not self._qos:
            return b""
        return acknowledgements(table[:, self._packet_id_at : self._packet_id_at + 2])

    def problem(self, count: int) -> str | None:
        """Describe lost, duplicated or reordered messages; None if there were none."""
        numbers = self._numbers[: self.count]
        if np.array_equal(numbers, np.arange(count, dtype=np.uint32)):
            return None
        once = len(np.unique(numbers))
        if once < count or self.count > once:
            return f"of {count:,} messages {count - once:,} were lost and {self.count - once:,} duplicated"
        return "messages came out of order"

"""Notes the frames and datagrams of the measured device, and sorts them by purpose."""

from __future__ import annotations

import math
import time
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq_broker.mesh.wire import frame
from flockmq_broker.mesh.wire.bundle import decode_body
from flockmq_broker.mesh.wire.fanout import has_limited_fanout
from flockmq_broker.mesh.wire.packing import unpack
from flockmq_broker.server.links.deflation import Inflater

if TYPE_CHECKING:
    from flockmq_broker.mesh.wire.bundle import Header

MTU_BYTES: Final = 1_500
TCP_BYTES: Final = 52
UDP_BYTES: Final = 28
"""The headers of a packet, those of IP included."""
FRAME_BYTES: Final = 22 + 31
"""What TLS and MQTT add to a frame."""
INTEREST_BYTES_MAX: Final = 120
"""A datagram of up to this size is too short for a report. So it is an interest, or the answer to one."""
_SAMPLED: Final = {"tracks", "sensor", "inference", "command"}
_CLASSES: Final = {"obstacle": "obstacle events", "count": "counts", "landmark": "landmarks"}
_RECORDS: Final = {
    frame.IHAVE: "announcements",
    frame.PING: "pings",
    frame.PONG: "pings",
    frame.MUTES: "mutes",
    frame.GRAFT_PRUNE: "grafts, prunes",
    frame.DIGEST: "digests",
    frame.CREDIT: "credit",
}


class Packet(NamedTuple):
    """An IP packet to or from the measured device. TCP's acknowledgements are not among them."""

    at_s: float
    peer: str
    is_in: bool
    is_tcp: bool
    size: int
    purpose: str


class PacketLog:
    """The traffic of one device while `is_on`."""

    def __init__(self) -> None:
        self.is_on = False
        self.packets: list[Packet] = []
        self._inflaters: dict[tuple[str, bool], Inflater] = {}

    def note_frame(self, peer: str, data: bytes, *, is_in: bool) -> None:
        """Note a frame. Its purpose is that of its largest bundle, or else of its largest record."""
        size = len(data) + FRAME_BYTES
        if data[0] != frame.VERSION:  # also while the log is off, since later frames refer to it
            if (peer, is_in) not in self._inflaters:
                self._inflaters[peer, is_in] = Inflater()
            data = self._inflaters[peer, is_in].inflate(data)
        if self.is_on:
            records = sorted(frame.decode_frame(data), key=lambda record: -len(record[1]))
            bundle = next(filter(None, (bundle_of(*each) for each in records)), None)
            purpose = _purpose(*bundle) if bundle else _RECORDS.get(records[0][0], "control")
            self._note(peer, size, purpose, is_in=is_in, is_tcp=True)

    def note_datagram(self, size: int, *, is_in: bool) -> None:
        """Note a datagram."""
        if self.is_on:
            purpose = "reports in datagrams" if size > INTEREST_BYTES_MAX else "wishes"
            self._note("", size, purpose, is_in=is_in, is_tcp=False)

    def rates(self, seconds: float) -> dict[str, float]:
        """Return packets and kB a second in each direction, and then the packets by purpose."""
        totals: dict[str, float] = {}
        purposes: dict[str, float] = {}
        for way, is_in in (("in", True), ("out", False)):
            packets = [each for each in self.packets if each.is_in is is_in]
            totals[f"packets_{way}_s"] = len(packets) / seconds
            totals[f"{way}_kb_s"] = sum(each.size for each in packets) / seconds / 1e3
            for purpose, count in Counter(each.purpose for each in packets).most_common():
                purposes[f"packets {way}: {purpose}"] = count / seconds
        return totals | purposes

    def _note(self, peer: str, size: int, purpose: str, *, is_in: bool, is_tcp: bool) -> None:
        header = TCP_BYTES if is_tcp else UDP_BYTES
        room = MTU_BYTES - header
        for number in range(math.ceil(size / room)):
            part = min(size - number * room, room) + header
            self.packets.append(Packet(time.monotonic(), peer, is_in, is_tcp, part, purpose))


def bundle_of(kind: int, body: bytes) -> tuple[Header, bytes] | None:
    """Return header and body of a record's bundle; None if the record has none."""
    if kind == frame.TIMED:
        kind, body, *_ = frame.decode_timed(body)
    if kind == frame.PACKED:
        kind, body = unpack(body)
    if kind != frame.BUNDLE:
        return None
    header, _, data, *_ = frame.decode_bundle(body)
    return header, data


def _purpose(header: Header, body: bytes) -> str:
    if not body:
        return "control"
    levels = max(decode_body(header, body), key=lambda each: len(each.payload)).topic.split("/")
    kind = levels[3] if levels[0] == "flock" else "command"
    if kind in _SAMPLED:
        if has_limited_fanout(header):
            return "reports on links" if kind == "tracks" else "poses, results, commands"
        return "samples, or not sampled"
    return _CLASSES.get(kind, "heartbeats, status")

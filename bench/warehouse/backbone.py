"""Stands for the links and relays of a large hall that are not next to the measured device.

Each stand-in has a link to the backbone. It takes their bundles, and passes them on only to the *listeners*: the
measured device's neighbours. So the cost grows with the hall, and not with its square. A bundle arrives when it would
on its fastest way around the measured device, unless the listener has muted it.
"""

from __future__ import annotations

import asyncio
import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from bench.warehouse.graph import is_leaf
from bench.warehouse.packets import bundle_of
from bench.warehouse.stand_ins import Topics
from bench.warehouse.wires import DelayedPipe, frames_to
from flockmq_broker.mesh.link.peer_mutes import RENEW_MS, PeerMutes, mute_key
from flockmq_broker.mesh.wire import control, frame
from flockmq_broker.mesh.wire.fanout import has_limited_fanout
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mesh.wire.releases import RELEASE
from flockmq_broker.security.signing.strength import TagStrength

if TYPE_CHECKING:
    from collections.abc import Callable

    from bench.warehouse.graph import Graph, Way
    from bench.warehouse.stand_ins import StandIn
    from flockmq_broker.mesh.wire.bundle import Header

NAME: Final = "backbone"
_HOPS_AT: Final = 4
"""Where the body of a bundle's record has the number of hops."""


class Backbone:
    """The far end of each stand-in's link. It speaks as much of the protocol as a healthy link needs."""

    def __init__(self, graph: Graph, measured: str, stand_ins: dict[str, StandIn]) -> None:
        self._graph, self._measured, self._stand_ins = graph, measured, stand_ins
        seals = [each.tls.trust.seals(TagStrength.MAC) for each in stand_ins.values()]
        self._certificates = {
            each.signers.own_number: each.certificate(each.signers.own_number) for each in seals
        }
        self._send: dict[str, Callable[[bytes], None]] = {}
        self._mutes: dict[str, PeerMutes] = {}
        """By listener: what it has muted."""
        self._ways = {
            name: graph.ways_from(name) | graph.ways_from(name, without=measured)
            for name in stand_ins
        }
        self._passed: dict[tuple[str, int], int] = {}
        """By stream: the last sequence number that was passed on."""

    def connect(self, name: str, *, listens: bool) -> None:
        """Link a stand-in."""
        node, pipe = self._stand_ins[name].node, DelayedPipe()
        pipe.receive = partial(self._receive, name)
        self._send[name] = frames_to(node, NAME, pipe)
        node.links.link_attached(NAME, pipe)
        clock, stamp = time.time_ns() // 10**6 << 16, time.monotonic_ns()
        hello = control.Hello(
            frame.PROTOCOL,
            NAME,
            1,
            0,
            clock,
            heard=True,
            unpacks=True,
            stamp=stamp,
            release=RELEASE,
        )
        if listens:
            # Its name makes it the root of all listeners.
            self._tell(name, msgspec.structs.replace(hello, medium=1))
            attachment = msgspec.msgpack.encode([1, NAME, 0, 0, 0, 0])
            self._reply(name, frame.encode_record(frame.ATTACHMENT, attachment))
        else:
            self._tell(name, hello)
        self._reply(name, frame.encode_credit(2**50))
        if listens:
            self._mutes[name] = PeerMutes()
            self._mute_others(name)

    def _mute_others(self, listener: str) -> None:
        """Ask a listener for no more than the samples of what it relays, again and again."""
        keys = [
            mute_key(origin, text_hash(topic))
            for origin in self._graph.delays_s
            if not self._enters_at(origin, listener)
            for topic in Topics.of(origin)
        ]
        self._tell(listener, control.Mutes(is_whole=True, muted=keys, unmuted=[]))
        asyncio.get_running_loop().call_later(RENEW_MS / 1e3, self._mute_others, listener)

    def _enters_at(self, origin: str, sender: str) -> bool:
        """Return whether the backbone takes an origin's bundles from a sender: itself, or the uplink of a leaf."""
        is_uplink = is_leaf(origin) and origin not in self._send and origin != self._measured
        return origin == sender or (is_uplink and sender in self._graph.delays_s[origin])

    def _receive(self, sender: str, data: bytes) -> None:
        bundles: dict[tuple[str, float], list[bytes]] = {}
        for kind, body in frame.decode_frame(data):
            if bundle := bundle_of(kind, body):
                for listener, way in self._ways_of(bundle[0], sender):
                    hops = bytes([len(way.devices)])
                    record = frame.encode_record(
                        kind, body[:_HOPS_AT] + hops + body[_HOPS_AT + 1 :]
                    )
                    bundles.setdefault((listener, way.delay_s), []).append(record)
            elif kind in {frame.PING, frame.MUTES, frame.CERTIFICATE_REQUEST}:
                self._handle(sender, control.decode_control(kind, body))
        for (listener, delay_s), records in bundles.items():
            asyncio.get_running_loop().call_later(
                delay_s, self._send[listener], frame.encode_frame(records)
            )

    def _ways_of(self, header: Header, sender: str) -> list[tuple[str, Way]]:
        """Return the listeners that are to get a bundle, and its way to each."""
        origin = header.origin
        if header.sequence <= self._passed.get(header.stream, 0):
            return []
        if origin not in self._stand_ins or not self._enters_at(origin, sender):
            return []
        self._passed[header.stream] = header.sequence
        return [
            (listener, self._ways[origin][listener])
            for listener, mutes in self._mutes.items()
            if listener not in {origin, sender}
            and not (has_limited_fanout(header) and mutes.covers(header))
        ]

    def _handle(self, sender: str, message: object) -> None:
        match message:
            case control.Ping():
                self._reply(sender, frame.encode_record(frame.PONG, message.stamp.to_bytes(8)))
            case control.Mutes() if sender in self._mutes:
                self._mutes[sender].apply(message, time.monotonic_ns())
            case control.CertificateRequest(signers):
                known = [
                    (each, found) for each in signers if (found := self._certificates.get(each))
                ]
                self._tell(sender, control.Certificates(known))

    def _tell(self, name: str, message: Any) -> None:
        self._reply(name, control.encode_control(message))

    def _reply(self, name: str, record: bytes) -> None:
        asyncio.get_running_loop().call_soon(self._send[name], frame.encode_frame([record]))

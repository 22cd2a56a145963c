"""Plays the stand-ins' tape to one real device, as its neighbours in a mesh would.

The device has up to ten TLS links, to stand-ins anywhere in the hall. For each origin, one link is the parent and one a
child, since the average device of a tree forwards each bundle once. The others exchange announcements. A parent heeds
the device's mutes, and a child mutes what is far from itself. What the device wishes for also comes as datagrams.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
import socket
import time
from collections import Counter
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from bench.common.processes import BenchFailed
from bench.common.waiting import sleep_until
from bench.warehouse.hall import is_robot
from bench.warehouse.links import StandInLink
from bench.warehouse.stand_ins import PROBE, Topics
from flockmq_agent.apps.demo.fleet.identities import identity_of
from flockmq_broker.mesh.datagrams.channel import channel_of
from flockmq_broker.mesh.datagrams.sender import DatagramSender
from flockmq_broker.mesh.interest.peer_mutes import RENEW_MS, mute_key
from flockmq_broker.mesh.spread.log import EncodedBundle
from flockmq_broker.mesh.wire import control, frame
from flockmq_broker.mesh.wire.bundle import KEPT, Header, encode_body, is_packable
from flockmq_broker.mesh.wire.hashes import text_hash
from flockmq_broker.mesh.wire.narrow import narrow_stamp
from flockmq_broker.mesh.wire.tags import with_tag
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.security.trust import Trust
from flockmq_broker.services.credentials import system_moment
from flockmq_broker.services.datagrams.keys import SECRET_BYTES, make_channel

if TYPE_CHECKING:
    from collections.abc import Iterable
    from pathlib import Path

    from bench.warehouse.hall import Hall
    from bench.warehouse.stand_ins import Published
    from flockmq_broker.mesh.datagrams.channel import Datagram

LINKS: Final = 10
SHAPING_S: Final = 4
"""Prunes are repeated for this long, since a device ignores those of an origin that it has not heard yet."""
READ_M: Final = 25
"""A child reads the reports of the observers within this distance."""


def secret_of(origin: str) -> bytes:
    """Return the secret of a stand-in's datagram channel. Stand-ins have no listener that could grant one."""
    return hashlib.shake_128(origin.encode()).digest(SECRET_BYTES)


class Player:
    """All stand-ins around `device`. `fleet` is the folder with their identities."""

    def __init__(self, hall: Hall, device: str, fleet: Path, links_max: int = LINKS) -> None:
        self._hall, chance = hall, random.Random(1)
        others = [name for name in hall.homes if name != device]
        trusts = {name: Trust(identity_of(fleet, name), system_moment) for name in (*others, PROBE)}
        self._seals = {name: each.seals(TagStrength.MAC) for name, each in trusts.items()}
        signers = {each.signers.own_number: each for each in self._seals.values()}
        certificates = {number: each.certificate(number) or b"" for number, each in signers.items()}
        names = chance.sample(others, min(links_max, len(others)))
        self._links = [StandInLink(name, device, trusts[name], certificates) for name in names]
        self._trees: dict[str, list[StandInLink]] = {}
        """By origin: the parent, the child, and the other links."""
        for origin in trusts:
            links = chance.sample(self._links, len(names))
            self._trees[origin] = sorted(links, key=lambda link: link.name != origin)
        self._sequences: Counter[tuple[str, int]] = Counter()
        self._senders = {name: DatagramSender() for name in trusts}
        self._origins = {
            make_channel(device, secret_of(name), is_origin=True).number: name for name in trusts
        }
        self._addresses: dict[str, object] = {}
        self._udp = socket.socket(type=socket.SOCK_DGRAM)
        self._udp.bind(("127.0.0.1", 0))
        self.udp_port: int = self._udp.getsockname()[1]
        self._datagram_bytes = 0
        self.probes_ns: list[int] = []
        """When each report of the probe was sent."""

    async def connect(self, port: int) -> None:
        """Link to the device."""
        asyncio.get_running_loop().add_reader(self._udp, self._on_wish)
        await asyncio.gather(*(each.connect(port) for each in self._links))

    def close(self) -> None:
        """Close all sockets."""
        asyncio.get_running_loop().remove_reader(self._udp)
        self._udp.close()
        for link in self._links:
            link.close()

    def counts(self) -> dict[str, float]:
        """Return the device's traffic so far, without the headers of MQTT, TLS and IP."""
        return {
            "links_in_kb": sum(each.sent_bytes for each in self._links) / 1e3,
            "datagrams_in_kb": self._datagram_bytes / 1e3,
            "out_kb": sum(each.received_bytes for each in self._links) / 1e3,
            "frames_in": sum(each.sent_frames for each in self._links),
        }

    async def play(self, tape: Iterable[Published], began_ns: int) -> None:
        """Send each bundle at its time. Raises BenchFailed if the device closes a link."""
        epoch, renew_s = (time.time_ns() - time.monotonic_ns() + began_ns) // 10**6 << 16, 0.0
        for each in tape:
            await sleep_until(began_ns + round(each.at_s * 1e9))
            if each.at_s >= renew_s:
                renew_s += 0.5 if renew_s < SHAPING_S else RENEW_MS / 1e3
                self._prune_and_mute()
            self._send(each, epoch)

    def _prune_and_mute(self) -> None:
        homes = self._hall.homes
        for link in self._links:
            lazy = [origin for origin, tree in self._trees.items() if link in tree[2:]]
            link.tell(control.GraftPrune([], lazy))
            keys = []
            for name, home in homes.items():
                topics = Topics.of(name)[: None if is_robot(name) else 1]
                unread = topics[2:] if abs(home - homes[link.name]) < READ_M else topics
                keys += [mute_key(name, text_hash(each)) for each in unread]
            link.tell(control.Mutes(is_whole=True, muted=keys, unmuted=[]))

    def _send(self, published: Published, epoch: int) -> None:
        _, origin, lane, is_narrow, messages = published
        parent, *others = self._trees[origin]
        if parent.is_lost:
            raise BenchFailed(f"the device has closed its link to {parent.name}")
        self._sequences[origin, lane] += 1
        topics = () if lane & KEPT else tuple(text_hash(each.topic) for each in messages)
        clock = epoch + max(each.clock for each in messages)
        lifetime_ms = max(each.lifetime_ms for each in messages)
        numbers = 1, self._sequences[origin, lane], len(messages)
        stamp = narrow_stamp(clock) if is_narrow else clock
        header = Header(origin, lane, *numbers, stamp, lifetime_ms, 0, topics=topics)
        is_muted = parent.mutes.covers(header)
        if is_muted and is_narrow:
            return
        body, compressed = encode_body(
            [replace(each, clock=epoch + each.clock) for each in messages]
        )
        header = header._replace(body_bytes=len(body), compressed=compressed)
        header, head = with_tag(header, body, self._seals[origin])
        now_ns = time.monotonic_ns()
        bundle = EncodedBundle(
            header, head, body, now_ns + lifetime_ms * 10**6 if lifetime_ms else None, 1
        )
        if origin == PROBE:
            self.probes_ns.append(now_ns)
        sender = self._senders[origin]
        sender.offer(bundle, now_ns)
        while sender.outgoing:
            self._send_datagram(sender.outgoing.pop())
        parent.push(_record(bundle, now_ns), is_reliable=bool(lane & KEPT))
        for link in () if is_muted else others[1:]:
            if (
                not is_narrow
                or lane & KEPT
                or abs(self._hall.homes[origin] - self._hall.homes[link.name]) < READ_M
            ):
                link.announce(header)

    def _on_wish(self) -> None:
        data, address = self._udp.recvfrom(2_048)
        origin, now_ns = self._origins[channel_of(data)], time.monotonic_ns()
        if self._addresses.get(origin) != address:  # a new channel
            self._addresses[origin] = address
            self._senders[origin].add(make_channel("", secret_of(origin), is_origin=True), now_ns)
        if answer := self._senders[origin].receive(data, address, now_ns):
            self._send_datagram(answer)

    def _send_datagram(self, datagram: Datagram) -> None:
        self._datagram_bytes += self._udp.sendto(datagram.data, datagram.channel.address)


def _record(bundle: EncodedBundle, now_ns: int) -> bytes:
    packed = bundle.packed() if is_packable(bundle.body) else None
    head, body = packed or (bundle.head, bundle.body)
    kind = frame.PACKED if packed else frame.BUNDLE
    record = frame.encode_bundle(head, body, bundle.remaining_ms(now_ns), bundle.hops, kind)
    return frame.encode_timed(record, now_ns, is_untimed=False) if bundle.expires_ns else record

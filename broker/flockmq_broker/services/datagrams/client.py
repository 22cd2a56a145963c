"""Keeps a datagram channel to each origin in which this device has an interest, and drives the mesh's receiver.

It asks the origin through the mesh where it is, and fetches keys there. It does so again while the channel is silent,
since the origin may have restarted. The old keys stay in use until then. On failure: the links carry the same values,
and `states` has the reason.

While a robot's own poses come steadily (`node/steps.py`), its teammates' datagrams wake nobody, and each step reads
them. Their senders date them, so a late read makes none look newer.
"""

from __future__ import annotations

import asyncio
import time
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final
from zlib import crc32

import msgspec

from flockmq_broker.base.errors import CallError, NotAdmitted, Refused
from flockmq_broker.base.files.os_errors import error_text
from flockmq_broker.base.runtime.tasks import start_task
from flockmq_broker.base.runtime.time_limits import wait_for_event
from flockmq_broker.mesh.delivery.datagram_receiver import POLL_MS
from flockmq_broker.services.datagrams.server import SERVICE, DatagramOffer

if TYPE_CHECKING:
    from flockmq_broker.mesh.link.datagram_channel import Address, Datagram
    from flockmq_broker.node.datagrams import Credential, DatagramTransport, Endpoint
    from flockmq_broker.node.node import BrokerNode
    from flockmq_broker.services.rpc.calls import RpcEndpoint

CHECK_S: Final = 1.0
"""How often a channel and its certificate are checked, and the first pause between two attempts."""
RETRY_S_MAX: Final = 30.0
"""The longest pause between two attempts. Each costs both devices a handshake: some 10 ms on a Pi."""
KEYS_AFTER_S: Final = (0.5, 2.0)
"""How long after an origin's answer its keys are fetched. An origin that has just become reachable has a backlog, which
goes first, and the old keys may work again meanwhile. Each pair of devices has its own time within this range, so that
their handshakes do not coincide."""
ASK_S: Final = 3.0
"""Time-out of the question where an origin is. The value is an estimate."""


class _Feed:
    """The channel to one origin. It has a socket of its own, whose buffer no absent origin can fill."""

    def __init__(
        self, origin: str, node: BrokerNode, calls: RpcEndpoint, transport: DatagramTransport
    ) -> None:
        self._origin, self._node, self._calls, self._transport = origin, node, calls, transport
        self._socket: Endpoint | None = None
        self._credential: Credential | None = None
        self.why_not = "it has not answered yet"
        self.task = start_task(self._run(), f"{node.device} datagrams of {origin}")

    def works(self) -> bool:
        return self._node.datagrams.receiver.hears(self._origin, time.monotonic_ns())

    def send(self, datagram: Datagram) -> None:
        if self._socket is not None and self._is_allowed():
            self._socket.send(datagram)

    def set_waiting(self, *, waits: bool) -> None:
        """Set whether datagrams wait for `read_waiting`, and wake nobody."""
        if self._socket is not None:
            self._socket.set_watched(is_watched=not waits)

    def read_waiting(self) -> None:
        if self._socket is not None and not self._socket.is_watched:
            self._socket.read()

    def _receive(self, data: bytes, address: Address) -> None:
        if self._socket is None or not self._is_allowed():
            return
        datagrams = self._node.datagrams
        datagrams.receiver.receive(self._origin, data, address, time.monotonic_ns())
        if self._socket.is_watched:  # otherwise a turn follows anyway
            datagrams.deliver()

    def _is_allowed(self) -> bool:
        is_valid = self._credential and not self._credential.is_revoked()
        return bool(is_valid) and self._origin not in self._node.fault_switch.silenced

    async def _run(self) -> None:
        pause_s, retry_s = CHECK_S, 0.0
        try:
            while True:
                if self._credential and not self._credential.is_accepted():
                    self._close()
                if self.works():
                    pause_s, retry_s, self.why_not = CHECK_S, 0.0, "its datagrams have stopped"
                elif time.monotonic() >= retry_s:
                    self.why_not = await self._connect()
                    pause_s, retry_s = min(2 * pause_s, RETRY_S_MAX), time.monotonic() + pause_s
                await asyncio.sleep(self._node.seconds_to_tick(CHECK_S))
        finally:
            self._close()

    async def _connect(self) -> str:
        """Try to get new keys. Return the reason to give as long as no datagram comes."""
        try:
            answer = await self._calls.call(self._origin, SERVICE, b"{}", timeout=ASK_S)
            offer = msgspec.json.decode(answer, type=DatagramOffer)
            addresses = [(str(ip_address(host)), offer.port) for host in offer.hosts]
        except (CallError, Refused, ValueError, RecursionError):
            return "it offers no datagrams; it is away, or is a program"
        if offer.why_not:
            return offer.why_not
        soonest_s, latest_s = KEYS_AFTER_S
        fraction = crc32(f"{self._node.device}/{self._origin}".encode()) / 2**32
        await asyncio.sleep(soonest_s + fraction * (latest_s - soonest_s))
        if self.works():
            return self.why_not
        if dialled := self._node.links.dialled_at(self._origin):  # this also passes a port mapping
            addresses.insert(0, (dialled.host, dialled.port))
        why_not = "there is no direct link to it, so its address is unknown"
        for host, port in dict.fromkeys(addresses):
            try:
                await self._open(host, port)
            except (OSError, NotAdmitted, ValueError) as error:
                why_not = f"its keys cannot be fetched from TCP port {port} of {host}: {error_text(error)}"
            else:
                return f"UDP port {port} of {host} does not answer; open it in the firewall"
        return why_not

    async def _open(self, host: str, port: int) -> None:
        channel, credential = await self._transport.fetch_keys(self._origin, host, port)
        self._close()
        self._socket = self._transport.open(channel, self._receive)
        self._credential = credential
        self._node.datagrams.receiver.add(channel)

    def _close(self) -> None:
        self._node.datagrams.receiver.remove(self._origin)
        if self._socket is not None:
            self._socket.close()
        self._socket = self._credential = None


class DatagramClient:
    """The receiver's side of datagrams."""

    def __init__(self, node: BrokerNode, calls: RpcEndpoint, transport: DatagramTransport) -> None:
        self._node, self._calls, self._transport = node, calls, transport
        self._feeds: dict[str, _Feed] = {}
        self._has_no_steps = asyncio.Event()

    def states(self) -> dict[str, str]:
        """Return, for each wanted origin, why no datagrams come from it; empty if they do."""
        if self._transport.is_padded:
            return dict.fromkeys(self._node.interests.origins(), "this device's links are padded")
        return {name: "" if feed.works() else feed.why_not for name, feed in self._feeds.items()}

    async def run(self) -> None:
        """Follow the node's interests until cancelled."""
        node = self._node
        node.steps.watchers.append(self._follow_steps)
        try:
            while not self._transport.is_padded:
                await self._follow(node.interests.origins())
                self._send_interests()
                for origin, feed in self._feeds.items():
                    feed.set_waiting(
                        waits=node.steps.are_steady and node.interests.are_patient(origin)
                    )
                if self._feeds and not node.steps.are_steady:
                    await asyncio.sleep(POLL_MS / 1000)
                else:
                    self._has_no_steps.clear()
                    await wait_for_event(self._has_no_steps, node.seconds_to_tick(CHECK_S))
        finally:
            node.steps.watchers.remove(self._follow_steps)
            await self._follow([])

    def _follow_steps(self) -> None:
        for feed in self._feeds.values():
            feed.read_waiting()
        if self._node.steps.are_steady:
            self._node.steps.after_model(self._send_interests)
        else:
            self._has_no_steps.set()

    def _send_interests(self) -> None:
        for interest in self._node.datagrams.receiver.due_interests(time.monotonic_ns()):
            if feed := self._feeds.get(interest.channel.device):
                feed.send(interest)

    async def _follow(self, origins: list[str]) -> None:
        feeds = self._feeds
        for origin in origins:
            if origin not in feeds:
                feeds[origin] = _Feed(origin, self._node, self._calls, self._transport)
        if ended := [feeds.pop(origin).task for origin in feeds.keys() - origins]:
            for task in ended:
                task.cancel()
            await asyncio.wait(ended)

"""An MQTT client that plays a role, keeps its state over connections as MQTT demands, and writes to the ledger."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final, cast

from flockmq_broker.mqtt import packets, properties
from sim.devices.ledger import Message, Receipt, Visit
from sim.devices.machines import Machine, Process
from sim.devices.roles import ROLES
from sim.devices.site import HUB
from sim.randomness import stream

if TYPE_CHECKING:
    from collections.abc import Coroutine

    from sim.devices.site import Site
    from sim.devices.tcp import Endpoint

__all__ = ["KEEP_ALIVE_S", "Client"]

KEEP_ALIVE_S: Final = 4
CONNECT_S: Final = 2.0
CONNACK_S: Final = 10.0
ACKNOWLEDGE_S: Final = 6.0
"""How long a publisher waits for an acknowledgement before it tries another device."""
RECEIVE_MAXIMUM: Final = 5
"""Small, so that a slow client of MQTT 5 has a backlog at its device."""
UNACKNOWLEDGED_MAX: Final = 20
BALANCER: Final = "198.51.100.250"
_SUBSCRIBE_ID: Final = 65_535


class Client:
    """One client on a machine of its own."""

    def __init__(self, name: str, site: Site, seed: int) -> None:
        self.name, self.role = name, ROLES[name]
        self.filters = list(self.role.filters)
        self.unacknowledged: dict[int, Message] = {}
        """By packet id."""
        self.is_dead = False
        self._site, self._ledger, self._loop = site, site.ledger, site.network.loop
        self._moves, self._writes = stream(seed, f"moves {name}"), stream(seed, f"writes {name}")
        own = f"198.51.100.{list(ROLES).index(name) + 1}"
        self._process = Process(
            Machine(name, BALANCER if self.role.is_behind_balancer else own, seed)
        )
        self._connection: _Connection | None = None
        self._attempts = self._published = 0
        self._subscribed: list[str] = []
        self._unreleased: set[int] = set()
        """The ids of received messages at QoS 2 that await PUBREL."""
        self._uncompleted: dict[int, None] = {}
        """The ids of published messages at QoS 2 that await PUBCOMP."""
        self._roams_s = inf, inf
        """From when to when there are faults."""

    @property
    def is_settled(self) -> bool:
        """Whether the client is connected, and has an answer to all that it has sent."""
        is_answered = self._subscribed == self.filters and not self.unacknowledged
        return self.is_dead or (self._visit is not None and is_answered)

    @property
    def _visit(self) -> Visit | None:
        return None if self._connection is None else self._connection.visit

    def start(self) -> None:
        """Connect, and stay connected."""
        self._spawn(self._live())

    def play(self, seconds: float) -> None:
        """Publish and roam for so long."""
        self._roams_s = self._loop.time(), self._loop.time() + seconds
        self._spawn(self._publish())
        midst_s = self._moves.uniform(0.1, 0.9) * seconds
        if self.role.later_filter:
            self._loop.call_later(midst_s, self._add_filter)
        if self.role.dies:
            self._loop.call_later(midst_s, self._die)

    def vanish(self) -> None:
        """Lose the connection, so that the device does not notice."""
        if self._connection is not None:
            self._connection.endpoint.sever()
            self._connection.end("loses its connection silently")

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        self._process.spawn(work).add_done_callback(self._site.log.on_task_done)

    def _add_filter(self) -> None:
        self.filters.append(self.role.later_filter)
        self._subscribe()

    def _die(self) -> None:
        self.vanish()
        self.is_dead = True
        self._ledger.tell("loses power for good", self.name)
        self._process.pause()

    # Connections.

    async def _live(self) -> None:
        role, moves = self.role, self._moves
        home = HUB if role.is_at_hub else moves.choice(self._site.names)
        while True:
            device = home if role.stay_s is None else moves.choice(self._site.names)
            stay_s = moves.uniform(*role.stay_s) if role.stay_s else inf
            away_s, says_goodbye = moves.uniform(*role.away_s), moves.random() < 0.6
            if await self._connect(device):
                await self._stay(stay_s, says_goodbye=says_goodbye)
                await asyncio.sleep(
                    min(
                        away_s,
                        max(0.1, self._roams_s[1] - self._loop.time()) if role.is_checked else inf,
                    )
                )
            else:
                await asyncio.sleep(0.3)

    async def _connect(self, device: str) -> bool:
        self._attempts += 1
        will = b"" if self.role.will_delay_s is None else f"{self.name}:{self._attempts}".encode()
        connection = _Connection(self, device, will)
        with contextlib.suppress(OSError):  # a timeout is one, too
            async with asyncio.timeout(CONNECT_S):
                address = self._site.devices[device].machine.address
                await self._site.network.connect(address, lambda: connection)
            self._connection = connection
            connection.endpoint.is_proxied = self.role.is_behind_balancer
            connection.send(self._connect_packet(will))
            await asyncio.wait([connection.answered], timeout=CONNACK_S)
            if connection.visit is None:
                connection.end("gets no CONNACK")
        return connection.visit is not None

    async def _stay(self, stay_s: float, *, says_goodbye: bool) -> None:
        """Ping, and return when the connection has ended."""
        connection, since_s = self._connection, self._loop.time()
        while connection is not None and connection is self._connection:
            now_s, (from_s, to_s) = self._loop.time(), self._roams_s
            leave_s = max(since_s, from_s) + stay_s
            oldest = next(iter(self.unacknowledged.values()), None)
            if leave_s <= now_s < to_s:
                connection.leave(says_goodbye=says_goodbye)
            elif now_s > connection.heard_s + 1.5 * KEEP_ALIVE_S:
                connection.end("gives up, since its pings are not answered")
            elif oldest is not None and now_s > max(oldest.made_s, since_s) + ACKNOWLEDGE_S:
                connection.end("gives up, since its messages are not acknowledged")
            else:
                connection.send(packets.PINGREQ_PACKET)
                wait_s = min(KEEP_ALIVE_S / 2, leave_s - now_s + 1e-6 if leave_s > now_s else inf)
                await asyncio.wait([connection.ended], timeout=wait_s)

    def _connect_packet(self, will: bytes) -> bytes:
        role, field = self.role, packets.string_field
        is_clean = not role.is_persistent or self._attempts % role.clean_every == 0
        flags, rest = 2 * is_clean, field(role.shared_id or self.name)
        if role.mqtt5:
            expiry = properties.SESSION_EXPIRY, role.expiry_s * role.is_persistent
            window = properties.RECEIVE_MAXIMUM, RECEIVE_MAXIMUM
            rest = properties.encode_properties([expiry, window]) + rest
        if role.will_delay_s is not None:
            flags |= 0x0C  # a will at QoS 1
            if role.mqtt5:
                rest += properties.encode_properties([(properties.WILL_DELAY, role.will_delay_s)])
            rest += field(f"wills/{self.name}") + field(will.decode())
        body = field("MQTT") + bytes((5 if role.mqtt5 else 4, flags, 0, KEEP_ALIVE_S)) + rest
        return packets.fixed_header(packets.CONNECT << 4, len(body)) + body

    def on_accepted(self, visit: Visit) -> None:
        """Resume the session, or begin a new one. As paho does, it sends its messages again in both cases."""
        if not visit.has_session:
            self._subscribed = []
            self._unreleased.clear()
            self._uncompleted.clear()
        self._subscribe()
        for packet_id in self._uncompleted:
            self._send(packets.encode_ack(packets.PUBREL, packet_id))
        for packet_id in self.unacknowledged:
            self._send_message(packet_id)

    def release_at(self, device: str) -> str:
        """Return the name of the release that a device runs."""
        return self._site.devices[device].release.name

    def on_ended(self) -> None:
        """Note that the connection has ended."""
        self._connection = None

    def _send(self, packet: bytes) -> None:
        if self._connection is not None:
            self._connection.send(packet)

    def _subscribe(self) -> None:
        missing = self.filters[len(self._subscribed) :]
        if missing and self._connection is not None and self._visit is not None:
            self._connection.asked.append(list(self.filters))
            wanted = [(each, self.role.qos) for each in missing]
            packet_id = _SUBSCRIBE_ID - len(self.filters)
            self._send(packets.encode_subscribe(packet_id, wanted, mqtt5=self.role.mqtt5))

    def on_subscribed(self, filters: list[str]) -> None:
        """Note a SUBACK, after which the session has these filters."""
        self._subscribed = filters
        for each in filters:
            if each not in self._ledger.subscribed_s[self.name]:
                self._ledger.subscribed_s[self.name][each] = self._loop.time()
                self._ledger.tell(f"has subscribed to {each}", self.name)

    # Messages.

    async def _publish(self) -> None:
        random = self._writes
        while self.role.rate:
            await asyncio.sleep(random.expovariate(self.role.rate))
            if self._loop.time() >= self._roams_s[1]:
                return
            for _ in range(random.choices([1, 8], [30, 1])[0]):
                topic, size = (
                    random.choice(self.role.topics),
                    random.choices([8, 40_000], [99, 1])[0],
                )
                filling, deletes = random.randbytes(size), random.random() < 0.2
                if len(self.unacknowledged) < UNACKNOWLEDGED_MAX:
                    self._add_message(topic, None if deletes and _is_retained(topic) else filling)

    def _add_message(self, topic: str, filling: bytes | None) -> None:
        self._published += 1
        name = f"{self.name}:{self._published}"
        payload = b"" if filling is None else b"%s %s" % (name.encode(), filling)
        message = Message(name, topic, payload, self.role.qos, self._loop.time())
        self._ledger.messages[name] = self.unacknowledged[self._published] = message
        self._send_message(self._published)

    def _send_message(self, packet_id: int) -> None:
        if self._connection is not None and (visit := self._visit) is not None:
            message = self.unacknowledged[packet_id]
            flags = bool(message.visits) << 3 | message.qos << 1 | _is_retained(message.topic)
            message.visits.append(visit)
            topic, block = packets.string_field(message.topic), b"\0" * self.role.mqtt5
            self._send(packets.publish_frame(flags, topic, message.payload, packet_id, block))
            self._connection.endpoint.when_read(lambda: message.reads_s.append(self._loop.time()))

    def on_answer(self, kind: int, packet_id: int, *, is_refusal: bool) -> None:
        """Handle a PUBACK, PUBREC, PUBREL or PUBCOMP."""
        if kind == packets.PUBREL:
            self._unreleased.discard(packet_id)
            self._send(packets.encode_ack(packets.PUBCOMP, packet_id))
        elif kind == packets.PUBCOMP:
            self._uncompleted.pop(packet_id, None)
        elif (message := self.unacknowledged.pop(packet_id, None)) and not is_refusal:
            message.acknowledged_s = self._loop.time()
            if kind == packets.PUBREC:
                self._uncompleted[packet_id] = None
                self._send(packets.encode_ack(packets.PUBREL, packet_id))

    def on_message(self, visit: Visit, flags: int, body: bytes) -> tuple[bytes, Receipt]:
        """Pass a PUBLISH to the program, unless its id awaits PUBREL. Return the acknowledgement, and the receipt."""
        qos, end = flags >> 1 & 3, 2 + int.from_bytes(body[:2], "big")
        topic, packet_id = body[2:end].decode(), int.from_bytes(body[end : end + 2], "big")
        end += 2 * bool(qos)
        payload = body[properties.take_block(body, end)[1] if self.role.mqtt5 else end :]
        receipt = Receipt(visit, self._loop.time(), qos)
        if qos < 2 or packet_id not in self._unreleased:
            if _is_retained(topic):
                self._ledger.values[self.name][topic] = payload
            else:
                name = payload.partition(b" ")[0].decode()
                self._ledger.receipts[self.name].setdefault(name, []).append(receipt)
        if qos == 2:
            self._unreleased.add(packet_id)
        kind = packets.PUBREC if qos == 2 else packets.PUBACK
        return packets.encode_ack(kind, packet_id) if qos else b"", receipt

    @property
    def work_s(self) -> float:
        """How long the next message takes."""
        return self.role.work_s if self._loop.time() < self._roams_s[1] else 0.0


def _is_retained(topic: str) -> bool:
    return topic.startswith("state/")


class _Connection(asyncio.Protocol):
    """One connection of a client. It acknowledges messages in their order, each after the client's work."""

    endpoint: Endpoint

    def __init__(self, client: Client, device: str, will: bytes) -> None:
        self._client, self._device, self._will = client, device, will
        self._ledger, self._loop = client._ledger, client._loop
        self._parser = packets.PacketParser()
        self._dialled_s = self.heard_s = self._loop.time()
        self._work: deque[tuple[bytes, Receipt]] = deque()
        self.visit: Visit | None = None
        self.asked: deque[list[str]] = deque()
        """For each SUBSCRIBE without an answer: the filters that the session has after it."""
        self.answered: asyncio.Future[None] = self._loop.create_future()
        self.ended: asyncio.Future[None] = self._loop.create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.endpoint = cast("Endpoint", transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self.end("is disconnected")

    def send(self, packet: bytes) -> None:
        self.endpoint.write(packet)

    def note_when_read(self, record: object, field: str) -> None:
        """Store in a record of the ledger when the device reads what was sent so far."""
        self.endpoint.when_read(lambda: setattr(record, field, self._loop.time()))

    def leave(self, *, says_goodbye: bool) -> None:
        if says_goodbye and (visit := self.visit) is not None:
            self.note_when_read(visit, "goodbye_s")
            self.send(b"\xe0\0")
        self.end("leaves with DISCONNECT" if says_goodbye else "closes its socket")

    def end(self, how: str) -> None:
        if self.ended.done():
            return
        self.ended.set_result(None)
        if not self.answered.done():
            self.answered.set_result(None)
        if self.visit is not None:
            self.visit.ended_s = self._loop.time()
        self._ledger.tell(f"{how} at {self._device}", self._client.name)
        self.endpoint.close()
        self._client.on_ended()

    def data_received(self, data: bytes) -> None:
        self.heard_s = self._loop.time()
        for kind, flags, body in self._parser.packets(data):
            if self.ended.done():
                return
            if kind == packets.CONNACK:
                self._on_connack(has_session=bool(body[0]), code=body[1])
            elif kind == packets.PUBLISH:
                assert self.visit is not None, "a device sent PUBLISH before CONNACK"
                self._work.append(self._client.on_message(self.visit, flags, body))
                if len(self._work) == 1:
                    self._begin_work()
            elif kind == packets.SUBACK:
                assert body[-1] < 0x80, "a device refused a subscription"
                self._client.on_subscribed(self.asked.popleft())
            elif kind == packets.DISCONNECT:
                self.end(f"gets DISCONNECT {body[0]:#x}")
            elif kind != packets.PINGRESP:
                packet_id = int.from_bytes(body[:2], "big")
                self._client.on_answer(kind, packet_id, is_refusal=body[2:3] >= b"\x80")

    def _on_connack(self, *, has_session: bool, code: int) -> None:
        client, ledger = self._client, self._ledger
        if code:
            ledger.counts["refused"] += 1
            self.end(f"is refused with {code:#x}")
            return
        earlier = ledger.visits[client.name]
        text = "with its session" if has_session else "with a new session"
        if earlier and client.role.is_persistent and client.role.is_checked:
            ledger.counts["moved"] += has_session and earlier[-1].device != self._device
            ledger.counts["no session"] += not has_session
            text = text if has_session else "and is told that it has NO SESSION"
        now_s = self._loop.time()
        self.visit = Visit(
            client.name,
            self._device,
            self._dialled_s,
            now_s,
            has_session,
            self._will,
            client.release_at(self._device),
        )
        earlier.append(self.visit)
        ledger.tell(f"connects to {self._device} {text}", client.name)
        self.answered.set_result(None)
        client.on_accepted(self.visit)

    def _begin_work(self) -> None:
        while self._work and not self._client.work_s:
            self._acknowledge()
        if self._work:
            self._loop.call_later(self._client.work_s, self._finish_work)

    def _finish_work(self) -> None:
        if not self.ended.done():
            self._acknowledge()
            self._begin_work()

    def _acknowledge(self) -> None:
        packet, receipt = self._work.popleft()
        self.send(packet)
        self.note_when_read(receipt, "acknowledged_s")

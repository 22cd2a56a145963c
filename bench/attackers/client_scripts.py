"""The scripts of the attacks through client connections, one for each attack.

Scripts that need an identity use that of a fleet member: `screen` is a viewer, and `e` a device. The benchmark reports
any connection that is wrongly accepted.
"""

from __future__ import annotations

import contextlib
import itertools
import ssl
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.attackers.script_runner import (
    WRITE,
    ScriptRunner,
    Wait,
    addresses,
    dial,
    read,
    shake_hands,
    write,
)
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.limits import CONNECT_BYTES_MAX, MESSAGE_BYTES_MAX, TOPIC_LEVELS_MAX

if TYPE_CHECKING:
    import socket
    from collections.abc import Callable, Generator

    from bench.attackers.script_runner import Script

__all__ = [
    "AttackTarget",
    "connections",
    "half_open",
    "huge_packets",
    "names",
    "never_reads",
    "no_attack",
    "retained_bombs",
    "slow_connect",
    "subscription_bombs",
    "without_valid_certificate",
]

KEEP_ALIVE_S: Final = 60
HELD_S: Final = 60.0
"""How long a connection is held open: longer than any measurement window."""
BLOCK: Final = 66
"""The second byte of the attacker's loopback addresses, 127.66.0.x."""


class AttackTarget(NamedTuple):
    """The ports of the attacked device, and the identities that the attacker holds."""

    link_port: int
    """Port for TLS."""
    port: int
    """Port for plain MQTT."""
    identities: str
    """Folder with all identities."""


def context(identity: str | None, authority: str) -> ssl.SSLContext:
    """Return a client's TLS context, with or without a certificate."""
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    made.minimum_version = ssl.TLSVersion.TLSv1_3
    made.check_hostname = False
    made.verify_mode = ssl.CERT_NONE  # an attacker does not check the server
    made.load_verify_locations(f"{authority}/ca.pem")
    if identity is not None:
        made.load_cert_chain(f"{identity}/own.pem", f"{identity}/own.key")
    return made


def client_hello() -> bytes:
    """Return the first message of a handshake, which is sent again and again."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    made.check_hostname = False
    made.verify_mode = ssl.CERT_NONE
    with contextlib.suppress(ssl.SSLWantReadError):
        made.wrap_bio(incoming, outgoing).do_handshake()
    return outgoing.read()


class _Client:
    """Connects as a member of the fleet, from changing addresses and under changing names."""

    def __init__(self, target: AttackTarget, member: str | None) -> None:
        self._target = target
        self.addresses = addresses(BLOCK)
        self._names = itertools.count()
        self._member = member
        folder = f"{target.identities}/identity-{member}"
        self._context = None if member is None else context(folder, folder)

    def connected(self) -> Generator[Wait, None, socket.socket]:
        """Return a connection after CONNACK; without a member, by plain MQTT."""
        port = self._target.port if self._context is None else self._target.link_port
        sock = yield from dial(port, next(self.addresses))
        try:
            if self._context is not None:
                sock = yield from shake_hands(sock, self._context)
            name = f"{self._member or 'program'}-{next(self._names)}"
            yield from write(sock, packets.encode_connect(name, KEEP_ALIVE_S))
            yield from read(sock)
        except BaseException:
            sock.close()
            raise
        return sock


def no_attack(_target: AttackTarget) -> ScriptRunner:
    """Do nothing, for comparison."""

    def script() -> Script:
        yield Wait(None, 0, HELD_S)

    return ScriptRunner(script, 1)


def without_valid_certificate(
    identity: str | None, client_id: str
) -> Callable[[AttackTarget], ScriptRunner]:
    """Complete handshakes without a valid certificate, and send a CONNECT."""

    def attack(target: AttackTarget) -> ScriptRunner:
        folder = None if identity is None else f"{target.identities}/identity-{identity}"
        made = context(folder, f"{target.identities}/identity-b")
        sources = addresses(BLOCK)

        def script() -> Script:
            sock = yield from dial(target.link_port, next(sources))
            try:
                sock = yield from shake_hands(sock, made)
                yield from write(sock, packets.encode_connect(client_id, KEEP_ALIVE_S))
                answer = yield from read(sock)
                if answer[3:4] == b"\0":
                    raise OSError("accepted without a valid certificate")
                yield from read(sock)
            finally:
                sock.close()

        return ScriptRunner(script, 32)

    return attack


def connections(target: AttackTarget) -> ScriptRunner:
    """Open connections and close them at once, at both ports in turn."""
    sources, ports = addresses(BLOCK), itertools.cycle([target.link_port, target.port])

    def script() -> Script:
        sock = yield from dial(next(ports), next(sources))
        sock.close()

    return ScriptRunner(script, 64)


def half_open(target: AttackTarget) -> ScriptRunner:
    """Open connections that send nothing or only the start of a handshake, and hold them as long as possible."""
    sources, hellos = addresses(BLOCK), itertools.cycle([b"", client_hello()])

    def script() -> Script:
        sock = yield from dial(target.link_port, next(sources))
        try:
            yield from write(sock, next(hellos))
            while True:
                yield from read(sock)
        finally:
            sock.close()

    return ScriptRunner(script, 1_000)


def slow_connect(target: AttackTarget) -> ScriptRunner:
    """Send a CONNECT at one byte a second, to the plain port."""
    sources = addresses(BLOCK)
    packet = packets.encode_connect("slow", KEEP_ALIVE_S)

    def script() -> Script:
        sock = yield from dial(target.port, next(sources))
        try:
            for number in range(len(packet)):
                yield from write(sock, packet[number : number + 1])
                yield Wait(None, 0, 1.0)
        finally:
            sock.close()

    return ScriptRunner(script, 1_000)


def _length(body: bytes) -> bytes:
    """Encode a remaining length in three bytes."""
    size = len(body)
    return bytes((size & 127 | 128, size >> 7 & 127 | 128, size >> 14))


def _publish(topic: bytes, payload: bytes, flags: int = 0) -> bytes:
    field = len(topic).to_bytes(2, "big") + topic
    return packets.publish_frame(flags, field, payload)


def huge_packets(target: AttackTarget) -> ScriptRunner:
    """Send packets that announce more than the limit, that are as long as allowed, and that never end."""
    client = _Client(target, "screen")
    whole = packets.encode_publish("home/huge", bytes(MESSAGE_BYTES_MAX))
    endless = b"\x30\xff\xff\xff\x7f" + bytes(65_536)
    turns = itertools.cycle(["endless", "whole", "part", "connect"])

    def script() -> Script:
        turn = next(turns)
        if turn == "connect":
            sock = yield from dial(target.port, next(client.addresses))
        else:
            sock = yield from client.connected()
        try:
            if turn == "whole":
                for _ in range(64):
                    yield from write(sock, whole)
            elif turn == "part":
                yield from write(sock, whole[:-1])
            elif turn == "connect":
                yield from write(sock, b"\x10\xff\xff\xff\x7f" + bytes(CONNECT_BYTES_MAX))
            else:
                yield from write(sock, endless)
            yield from read(sock)
        finally:
            sock.close()

    return ScriptRunner(script, 300)


def _filters(start: int, count: int) -> list[str]:
    """Return different filters that mostly match obstacles, or topics with the most levels allowed."""
    words = ("flock", "v1", "city", "obstacle", "a", "veh-1")
    made = []
    for number in range(start, start + count):
        wild = [number >> place & 1 for place in range(len(words))]
        head = ["+" if bit else word for bit, word in zip(wild, words, strict=True)]
        depth = number // 64 % (TOPIC_LEVELS_MAX - len(words))
        deep = ["+" if number >> place % 16 & 1 else "x" for place in range(depth)]
        made.append("/".join([*head[: 1 + number % len(words)], *deep, "#"]))
    return made


def subscription_bombs(target: AttackTarget) -> ScriptRunner:
    """Subscribe to thousands of deep filters full of wildcards, and publish on deep topics."""
    client, publisher = _Client(target, "screen"), _Client(target, "e")
    numbers, turns = itertools.count(0, 500), itertools.count()
    deep = "/".join(["flock2", *["x"] * (TOPIC_LEVELS_MAX - 2)])

    def script() -> Script:
        if next(turns) % 8 == 0:
            sock = yield from publisher.connected()
        else:
            sock = yield from client.connected()
        try:
            for number in range(64):
                filters = [(name, 1) for name in _filters(next(numbers), 500)]
                yield from write(sock, packets.encode_subscribe(1, filters))
                yield from write(sock, packets.encode_publish(f"{deep}/{number}", b"x"))
                yield from read(sock)
        finally:
            sock.close()

    return ScriptRunner(script, 16)


def retained_bombs(target: AttackTarget) -> ScriptRunner:
    """Publish small and large retained values on ever new topics, with a device's certificate."""
    client = _Client(target, "e")
    numbers, turns = itertools.count(), itertools.count()

    def script() -> Script:
        sock = yield from client.connected()
        try:
            while True:
                payload = bytes(16_384 if next(turns) % 8 == 0 else 32)
                topics = [f"home/bomb/{next(numbers)}" for _ in range(16)]
                bombs = [packets.encode_publish(topic, payload, retained=True) for topic in topics]
                yield from write(sock, b"".join(bombs))
                yield Wait(sock, WRITE)
        finally:
            sock.close()

    return ScriptRunner(script, 8)


_NAMES: Final = (
    b"a/\0/b",
    b"a/\xed\xa0\x80/b",
    b"a/\xff\xfe",
    b"x" * 65_535,
    b"/" * 65_535,
    b"a/+/b",
    b"",
)


def names(target: AttackTarget) -> ScriptRunner:
    """Use invalid names as topics, filters and client ids: with NUL, surrogates or wildcards, or far too long."""
    client = _Client(target, None)
    turns = itertools.cycle(range(3 * len(_NAMES)))

    def script() -> Script:
        turn = next(turns)
        name, where = _NAMES[turn // 3], turn % 3
        field = len(name).to_bytes(2, "big") + name
        sock = yield from (
            client.connected() if where else dial(target.port, next(client.addresses))
        )
        try:
            if where == 0:
                body = b"\0\4MQTT\4\2\0\0" + field
                yield from write(sock, b"\x10" + _length(body) + body)
            elif where == 1:
                yield from write(sock, _publish(name, b"x"))
            else:
                body = b"\0\1" + field + b"\0"
                yield from write(sock, b"\x82" + _length(body) + body)
            yield from read(sock)
        finally:
            sock.close()

    return ScriptRunner(script, 32)


def never_reads(target: AttackTarget) -> ScriptRunner:
    """Subscribe to `#` and never read, while another client publishes."""
    reader, publisher = _Client(target, "screen"), _Client(target, "e")
    turns = itertools.count()
    packet = packets.encode_publish("home/noise", bytes(4_096))
    kept = packets.encode_publish("home/kept", bytes(4_096), 1, packet_id=1)

    def script() -> Script:
        if next(turns) % 20:
            sock = yield from reader.connected()
            try:
                yield from write(sock, packets.encode_subscribe(1, [("#", 1)]))
                yield Wait(None, 0, HELD_S)
            finally:
                sock.close()
            return
        sock = yield from publisher.connected()
        try:
            while True:
                yield from write(sock, packet * 8 + kept)
                yield Wait(sock, WRITE)
        finally:
            sock.close()

    return ScriptRunner(script, 20)

"""When a neighbour is dialled, on virtual time and a network that swallows packets."""

import asyncio
import contextlib
import ssl
from itertools import pairwise
from random import Random

import pytest

from flockmq_broker.mqtt import packets
from flockmq_broker.server.links import dialler
from flockmq_broker.server.links.dialler import (
    ABSENT_S,
    ATTEMPT_S,
    ATTEMPT_S_MAX,
    ATTEMPTS_MAX,
    REFUSED_BACKOFF_S_MAX,
    Dialler,
    LinkPresence,
)
from flockmq_broker.server.links.fault_switch import FaultSwitch
from flockmq_broker.server.links.link import Neighbour

ROUND_TRIP_S = 0.02
SYN_AGAIN_S = (1, 3, 7)
"""When Linux repeats a SYN that got no answer."""


class Transport:
    """A neighbour's broker that answers everything a link needs."""

    def __init__(self, network, protocol):
        self.network, self.protocol = network, protocol
        self.loop = asyncio.get_running_loop()
        self.gone = False

    def set_write_buffer_limits(self, **limits):
        pass

    def get_extra_info(self, name):
        return None

    def is_closing(self):
        return self.gone

    def write(self, data):
        kind = data[0] >> 4
        answer = {
            packets.CONNECT: packets.encode_connack(self.network.code),
            packets.SUBSCRIBE: packets.encode_suback(1, b"\0"),
        }[kind]
        if kind == packets.CONNECT:
            self.network.greeted += 1
        self.loop.call_later(ROUND_TRIP_S, self._answer, answer)

    def _answer(self, answer):
        if not self.gone:
            self.protocol.data_received(answer)

    def abort(self):
        if not self.gone:
            self.gone = True
            self.network.open.remove(self)
            self.loop.call_soon(self.protocol.connection_lost, None)


class Network:
    """Answers connection attempts: not at all, with a refusal, or as a broker."""

    def __init__(self):
        self.cut = False
        self.refuses = False
        self.raises = None
        self.code = 0
        self.addresses = 1
        self.handshake_s = 0.0
        self.handshakes = 0
        self.most_handshakes = 0
        self.started = []
        self.pending = 0
        self.most_pending = 0
        self.greeted = 0
        self.open = []

    def __call__(self, host, port):
        return self

    async def connect(self, protocol, context, *, on_answer):
        loop = asyncio.get_running_loop()
        self.started.append(loop.time())
        self.pending += 1
        self.most_pending = max(self.most_pending, self.pending)
        try:
            await self._heard(loop)
            await asyncio.sleep(ROUND_TRIP_S)
        finally:
            self.pending -= 1
        if self.refuses:
            raise ConnectionRefusedError("refused")
        for _ in range(self.addresses):  # each answers, and all but the last hang up
            on_answer()
        self.handshakes += 1
        self.most_handshakes = max(self.most_handshakes, self.handshakes)
        try:
            await asyncio.sleep(self.handshake_s)
        finally:
            self.handshakes -= 1
        if self.raises is not None:
            raise self.raises
        made = protocol()
        self.open.append(Transport(self, made))
        made.connection_made(self.open[-1])

    async def _heard(self, loop):
        since = loop.time()
        for again_s in SYN_AGAIN_S:
            if not self.cut:
                return
            await asyncio.sleep(since + again_s - loop.time())
        await asyncio.sleep(1000)


class Node:
    """Owner and `LinkPresence` in one."""

    own_ports = frozenset()

    def __init__(self):
        self.links = []
        self.inbound = False
        self.changed = asyncio.Event()

    def link_dialled(self, peer, pipe):
        self.links.append(pipe)
        self.changed.set()

    def link_frame(self, peer, pipe, frame):
        pass

    def link_detached(self, peer, pipe):
        self.links.remove(pipe)
        self.changed.set()

    def request_flush(self):
        pass

    def has_link(self, peer):
        return bool(self.links) or self.inbound

    async def link_lost(self, peer):
        while self.has_link(peer):
            self.changed.clear()
            await self.changed.wait()


@contextlib.asynccontextmanager
async def dialling(monkeypatch, *, seed=1, **setting):
    network = Network()
    vars(network).update(setting)
    monkeypatch.setattr(dialler, "HostLookup", network)
    node = Node()
    state = LinkPresence(node.has_link, node.link_lost, lambda _: None)
    fault_switch = FaultSwitch()
    one = Dialler("a", Neighbour("b", "b.example", 1883), node, state, fault_switch, Random(seed))
    one.fault_switch = fault_switch
    task = asyncio.create_task(one.run())
    try:
        yield one, node, network
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def linked_after_s(node):
    loop = asyncio.get_running_loop()
    since = loop.time()
    async with asyncio.timeout(100):
        while not node.links:
            await asyncio.sleep(0.001)
    return loop.time() - since


@pytest.mark.parametrize("cut_s", [0.3, 0.97, 2.2, 6.1, 29.5, 100.0])
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.virtual_time
async def test_link_returns_half_a_second_after_a_cut(monkeypatch, cut_s, seed):
    async with dialling(monkeypatch, seed=seed, cut=True) as (_, node, network):
        await asyncio.sleep(cut_s)
        assert not node.links
        network.cut = False
        assert await linked_after_s(node) <= 0.5
        await asyncio.sleep(3)
        assert len(node.links) == len(network.open) == 1, "the other attempts are gone"
        assert network.greeted == 1


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.virtual_time
async def test_link_returns_half_a_second_after_radio_silence(monkeypatch, seed):
    async with dialling(monkeypatch, seed=seed) as (one, node, _):
        await linked_after_s(node)
        one.fault_switch.silence({"b"})
        node.links[0].close()
        await asyncio.sleep(10)
        assert not node.links
        one.fault_switch.restore()
        assert await linked_after_s(node) <= 0.5


@pytest.mark.virtual_time
async def test_attempts_overlap_up_to_the_limit_and_are_jittered(monkeypatch):
    async with dialling(monkeypatch, cut=True) as (one, _, network):
        await asyncio.sleep(60)
        gaps = [later - earlier for earlier, later in pairwise(network.started)]
        assert ATTEMPT_S * 0.75 <= min(gaps) < max(gaps) <= ATTEMPT_S
        assert 4 <= network.most_pending <= ATTEMPTS_MAX
        assert one.last_failure == "no answer"
        assert 59 < one.absent_s <= 60


@pytest.mark.virtual_time
async def test_refused_connections_do_not_cause_more_attempts(monkeypatch):
    async with dialling(monkeypatch, refuses=True) as (one, _, network):
        await asyncio.sleep(20)
        assert 20 / ATTEMPT_S <= len(network.started) <= 20 / ATTEMPT_S / 0.75 + 1
        assert network.most_pending == 1
        assert one.last_failure == "refused"


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_neighbour_that_rejects_us_is_dialled_less_and_less(monkeypatch):
    async with dialling(monkeypatch, code=5) as (one, node, network):
        await asyncio.sleep(300)
        assert "CONNACK 5" in one.last_failure
        gaps = [later - earlier for earlier, later in pairwise(network.started)]
        assert gaps[0] < 1
        assert min(gaps[-5:]) >= REFUSED_BACKOFF_S_MAX * 0.75
        assert max(gaps) <= REFUSED_BACKOFF_S_MAX + 0.5
        assert network.greeted == len(network.started)
        network.code = 0
        assert await linked_after_s(node) <= REFUSED_BACKOFF_S_MAX + 0.5


@pytest.mark.virtual_time
async def test_busy_neighbour_is_dialled_as_often_as_an_absent_one(monkeypatch):
    async with dialling(monkeypatch, code=3) as (_, node, network):
        await asyncio.sleep(10)
        assert 8 <= network.greeted <= 40
        network.code = 0
        assert await linked_after_s(node) <= 1


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_slow_handshake_is_not_repeated_until_it_succeeds(monkeypatch):
    """Otherwise a fleet that boots together would be busy with handshakes that nobody waits for."""

    async with dialling(monkeypatch, handshake_s=7.0) as (_, node, network):
        assert await linked_after_s(node) <= 16
        assert network.most_handshakes == 1
        assert len(network.started) == 3


@pytest.mark.virtual_time
async def test_neighbour_is_dialled_again_after_two_addresses_hang_up(monkeypatch):
    hung_up = ConnectionResetError("hung up")
    async with dialling(monkeypatch, addresses=2, raises=hung_up) as (_, node, network):
        await asyncio.sleep(10)
        network.raises = None
        assert await linked_after_s(node) <= 0.5


@pytest.mark.virtual_time
async def test_refusals_are_forgotten_after_a_cut(monkeypatch):
    """The neighbour may have been corrected meanwhile."""

    async with dialling(monkeypatch, code=5) as (_, node, network):
        await asyncio.sleep(100)
        network.cut, network.code = True, 0
        await asyncio.sleep(60)
        network.cut = False
        assert await linked_after_s(node) <= 0.5


@pytest.mark.parametrize(
    ("error", "rare", "reason"),
    [
        (ssl.SSLCertVerificationError(1, "CERTIFICATE_VERIFY_FAILED"), True, "is not signed"),
        (ssl.SSLEOFError(8, "EOF occurred"), False, "disconnects during the TLS handshake"),
    ],
    ids=["bad certificate", "hung up"],
)
@pytest.mark.virtual_time
async def test_only_certificate_errors_slow_dialling_down(monkeypatch, error, rare, reason):
    error.reason = error.args[1]

    async with dialling(monkeypatch, raises=error) as (one, _, network):
        await asyncio.sleep(100)
        assert (len(network.started) < 15) is rare
        assert reason in one.last_failure


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_long_absent_neighbour_is_dialled_rarely_until_it_is_seen(monkeypatch):
    loop = asyncio.get_running_loop()
    async with dialling(monkeypatch, cut=True) as (one, node, network):
        await asyncio.sleep(3600)
        gaps = [later - earlier for earlier, later in pairwise(network.started)]
        assert min(gaps[-100:]) >= ATTEMPT_S_MAX * 0.75
        assert max(gaps) <= ATTEMPT_S_MAX
        quick = [at for at in network.started if at <= ABSENT_S]
        assert len(quick) >= ABSENT_S / ATTEMPT_S
        await asyncio.sleep(1)
        network.cut = False
        one.dial_now()
        seen_at = loop.time()
        assert await linked_after_s(node) <= 0.1
        assert network.started[-1] == seen_at


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_repeated_sightings_cause_no_more_attempts(monkeypatch):
    async with dialling(monkeypatch, refuses=True) as (one, _, network):
        await asyncio.sleep(1000)
        before = len(network.started)
        for _ in range(5000):
            one.dial_now()
            await asyncio.sleep(0.01)
        assert len(network.started) - before <= 50 / ATTEMPT_S / 0.75 + 2


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_link_dialled_by_the_neighbour_ends_the_attempts(monkeypatch):
    async with dialling(monkeypatch, cut=True) as (one, node, network):
        await asyncio.sleep(200)
        node.inbound = True
        await asyncio.sleep(ATTEMPT_S_MAX)
        before = len(network.started)
        await asyncio.sleep(100)
        assert len(network.started) == before
        assert network.pending == 0
        node.inbound = network.cut = False
        node.changed.set()
        assert await linked_after_s(node) <= 0.5
        assert one.failures == 0


@pytest.mark.virtual_time
async def test_stopping_a_dialler_leaves_only_the_link(monkeypatch):
    async with dialling(monkeypatch) as (_, node, network):
        await linked_after_s(node)
    assert len(node.links) == len(network.open) == 1
    async with dialling(monkeypatch, cut=True) as (_, node, network):
        await asyncio.sleep(5)
    assert network.pending == 0
    assert network.open == node.links == []

"""Tests what a gateway takes from its delivery log when clocks, roles and filters change; without a network."""

import asyncio
import contextlib
import time
from collections import Counter
from random import Random

import pytest

from flockmq_broker.mesh.wire.bundle import QOS_SHIFT
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import Connack
from flockmq_broker.optional.bridge.election.announcements import (
    GatewayAnnouncement,
    GatewayElection,
)
from flockmq_broker.optional.bridge.filters import BridgeFilters, Filter
from flockmq_broker.optional.bridge.outbound import backlog
from flockmq_broker.optional.bridge.outbound import sender as outward
from flockmq_broker.optional.bridge.outbound.backlog import Backlog
from flockmq_broker.optional.bridge.outbound.gaps import GapFiller
from flockmq_broker.optional.bridge.outbound.progress import GatewayProgress
from flockmq_broker.optional.bridge.outbound.send_queue import IN_FLIGHT_MAX
from flockmq_broker.optional.bridge.outbound.sender import OutwardForwarder
from flockmq_broker.storage.delivery_log import entries
from flockmq_broker.storage.delivery_log.entry import LogEntry
from flockmq_broker.storage.delivery_log.log import DeliveryLog
from flockmq_broker.storage.delivery_log.losses import CursorKind, LossCause
from flockmq_broker.topics.delivered import Delivered

HOUR_S = 3_600
OUT = (
    Filter("plain/#", 1),
    Filter("both/#", 1),
    Filter("kept/#", 1, retain=True, keep_s=HOUR_S),
)
CAUGHT_UP = GatewayAnnouncement("active", connected=True, behind_ms=0, has_all=True)


class Gateway:
    """The outward half of a bridge with its log. It is its own node, and its own connection to the broker."""

    mqtt5, unsent_bytes, connack, read_until_s = False, 0, Connack(), 0.0

    def __init__(self):
        self.log, self.progress, self.counters = DeliveryLog(), GatewayProgress({}), Counter()
        cursors = [self.log.open(CursorKind.BRIDGE, name) for name in ("plain", "kept")]
        self.plain = Backlog(self.log, cursors[0], self.progress)
        self.kept = Backlog(
            self.log, cursors[1], self.progress, GapFiller(self.log, cursors[1], None, None)
        )
        self.backlogs = [self.plain, self.kept]
        filters = BridgeFilters((Filter("both/#", 1),), OUT)
        self.outward = OutwardForwarder(
            filters, self, 7, lambda *_: None, self.counters, (), self.backlogs
        )
        self.values, self.last_clock = {}, 0
        self.sent, self.retained_there, self.unanswered = [], [], []

    def publish(self, topic, payload, *, qos=1, retained=False, to=None):
        self.last_clock += 1
        if retained:
            self.values[topic] = payload, self.last_clock
        if qos:
            cursor = (to or (self.kept if topic.startswith("kept") else self.plain)).cursor
            entry = LogEntry(
                0, 0, b"", topic, payload, 1, "x", self.last_clock, retained, incarnation=1
            )
            self.log.append([cursor], entry)
        flags = qos << QOS_SHIFT
        self.outward.on_delivered(
            [Delivered("x", 1, self.last_clock, 0, topic, payload, retained, False, flags)]
        )

    async def work(self, *, ignored=()):
        """Let it read and send all that it can. The broker answers all but the `ignored` payloads."""
        for _ in range(50):
            await asyncio.sleep(0)
            self.outward.flush()
            while self.unanswered:
                packet_id, payload = self.unanswered.pop(0)
                if payload not in ignored:
                    self.outward.on_acknowledged(packet_id)
                    self.outward.send()

    def write(self, data):
        while data:  # each packet is shorter than 128 bytes
            flags, body, data = data[0] & 15, data[2 : 2 + data[1]], data[2 + data[1] :]
            _, payload, packet_id, _ = packets.read_publish(flags, body, None)
            self.sent.append(payload)
            self.retained_there += [payload] * (flags & 1)
            self.unanswered.append((packet_id, payload))

    @property
    def retained(self):
        return self

    def entries(self, topic):
        return [(topic, self.values[topic][0], 1)]

    def clock(self, topic):
        return self.values[topic][1]

    def properties(self, topic):
        return b""


@contextlib.asynccontextmanager
async def running():
    gateway = Gateway()
    tasks = [asyncio.create_task(each.run(gateway.outward.flush)) for each in gateway.backlogs]
    try:
        yield gateway
    finally:
        for task in tasks:
            task.cancel()


def numbers(count):
    return [b"%d" % number for number in range(count)]


@pytest.mark.parametrize("is_noticed", [False, True])
async def test_clock_that_is_set_forward_makes_no_message_old(monkeypatch, is_noticed):
    async with running() as gateway:
        gateway.publish("kept/x", b"1")
        await gateway.work()
        time_ns = time.time_ns
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() + 24 * HOUR_S * 10**9)
        if is_noticed:
            gateway.log.follow_clock()
        assert gateway.outward.behind_ms() < HOUR_S * 1000
        gateway.outward.open(gateway)
        await gateway.work()
        assert gateway.sent == [b"1"]


async def test_late_messages_of_a_standby_gateway_replace_no_value_at_the_broker(monkeypatch):
    monkeypatch.setattr(outward, "SKIPPED_MS", 0)

    async with running() as gateway:
        gateway.outward.update_role(CAUGHT_UP)
        gateway.outward.open(gateway)
        gateway.publish("plain/lamp", b"replaced", retained=True)
        gateway.publish("plain/lamp", b"value", retained=True)
        gateway.publish("kept/x", b"reading")
        gateway.publish("both/x", b"would come back")
        await gateway.work()
        assert gateway.sent == [b"value", b"reading"]
        assert gateway.retained_there == []
        (loss,) = gateway.log.losses
        assert (loss.cause, loss.messages) == (LossCause.WOULD_RETURN, 1)


async def test_value_stays_newer_than_the_brokers_until_the_active_gateway_has_sent_it():
    async with running() as gateway:
        gateway.publish("both/lamp", b"on", retained=True)
        gateway.outward.update_role(GatewayAnnouncement("active", connected=True, behind_ms=10**9))
        await gateway.work()
        assert gateway.outward.has_newer("both/lamp"), "in case that the other one dies"
        other = GatewayProgress({})
        other.on_sent([gateway.plain.peek(needs_witnesses=False)[0].entry], has_keep=False)
        gateway.progress.on_announcement("b", other.ranges(), gateway.log.entries.end)
        gateway.progress.on_filters("b", OUT, differ=False)
        await gateway.work()
        assert not gateway.outward.has_newer("both/lamp")


@pytest.mark.slow
async def test_messages_from_before_a_filter_got_keep_go_first():
    async with running() as gateway:
        for number, payload in enumerate(numbers(1_200)):
            gateway.publish("kept/x", payload, to=gateway.plain if number < 1_000 else None)
        gateway.outward.open(gateway)
        await gateway.work()
        assert gateway.sent == numbers(1_200)


async def test_retained_value_at_qos_0_does_not_overtake_one_at_qos_1():
    async with running() as gateway:
        gateway.outward.open(gateway)
        gateway.publish("plain/door", b"open", retained=True)
        gateway.publish("plain/door", b"shut", retained=True, qos=0)
        await gateway.work()
        assert gateway.sent == [b"open", b"shut"]


async def test_gateway_that_keeps_up_reads_nothing_and_would_repeat_few_after_a_kill():
    async with running() as gateway:
        gateway.outward.open(gateway)
        await gateway.work()
        cursor, positions = gateway.plain.cursor, set()
        for payload in numbers(100):
            gateway.publish("plain/x", payload)
            assert gateway.sent[-1] == payload and cursor.waiting <= IN_FLIGHT_MAX
            gateway.outward.on_acknowledged(gateway.unanswered.pop()[0])
            positions.add(cursor.position)
        assert len(positions) <= 100 // IN_FLIGHT_MAX
        await gateway.work()
        assert gateway.sent == numbers(100) and not cursor.waiting


@pytest.mark.parametrize("seed", range(5))
async def test_new_messages_overtake_none_that_have_to_be_read(monkeypatch, seed):
    monkeypatch.setattr(backlog, "READ_MESSAGES", 8)

    async with running() as gateway:
        chance = Random(seed)
        gateway.outward.open(gateway)
        for number, payload in enumerate(numbers(300)):
            gateway.publish(f"plain/{number}", payload, retained=chance.random() < 0.05)
            if chance.random() < 0.4:
                await asyncio.sleep(0)
            if chance.random() < 0.3:
                while gateway.unanswered:
                    gateway.outward.on_acknowledged(gateway.unanswered.pop(0)[0])
                gateway.outward.send()
        while gateway.outward.waiting:
            await gateway.work()
        assert gateway.sent == numbers(300) and gateway.log.losses == []


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["TAKEN_MAX", "TAKEN_BYTES_MAX"])
async def test_messages_do_not_pile_up_in_memory_behind_an_unanswered_one(monkeypatch, limit):
    monkeypatch.setattr(backlog, limit, 1_000)
    async with running() as gateway:
        count = 3_000
        gateway.outward.open(gateway)
        for payload in numbers(count):
            gateway.publish("plain/stuck" if payload == b"0" else "plain/x", payload)
        await gateway.work(ignored={b"0"})
        assert 300 < len(gateway.sent) <= 1_000
        gateway.outward.close()
        gateway.outward.open(gateway)
        await gateway.work()
        assert gateway.sent.count(b"0") == 2 and len(gateway.sent) == count + 1


@pytest.mark.parametrize("damaged", [1, 2])
async def test_messages_of_a_damaged_block_are_named_and_do_not_wait_for_ever(damaged):
    async with running() as gateway:
        for payload in numbers(3):
            gateway.publish("plain/x", payload)
            gateway.log.take()
        del gateway.log.entries._batches[damaged]
        gateway.outward.open(gateway)
        await gateway.work()
        assert len(gateway.sent) == 2 and gateway.outward.waiting == 0
        assert [(each.messages, each.cause) for each in gateway.log.losses] == [
            (1, LossCause.DAMAGED)
        ]


@pytest.mark.parametrize(
    "fields",
    [
        b'"behind_ms":-1',
        b'"sent":{"%s":[[1,2]]}' % (b"x" * 1_000),
        b'"sent":{"x":[[1]]}',
        b'"filters":[[[[]]],[]]',
    ],
    ids=["negative", "long name", "half a range", "no filter"],
)
def test_absurd_announcement_is_counted(fields):
    announcements = GatewayElection("a", 0)
    assert (
        announcements.on_announcement("b", b'{"state":"active","connected":true,%s}' % fields, 0)
        is None
    )
    assert announcements.invalid == 1


async def test_broker_that_is_away_slows_nobody_when_messages_are_dropped():
    async with running() as gateway:
        log = gateway.log
        log.device, log.bytes_max = "x", 1_000
        gateway.publish("no longer/sent", b"dropped")
        await gateway.work()
        assert not gateway.outward.waiting
        gateway.publish("plain/x", bytes(log.bytes_max))
        assert not log.throttle.topics


async def test_retained_value_is_sent_once_while_the_log_takes_nothing(monkeypatch):
    monkeypatch.setattr(entries, "MEMORY_BYTES_MAX", 0)

    async with running() as gateway:
        gateway.outward.open(gateway)
        for payload in numbers(3):
            gateway.publish("plain/lamp", payload, retained=True)
            assert gateway.sent[-1] == payload
            await gateway.work()
        assert gateway.sent == numbers(3)


async def test_reported_messages_without_a_position_are_left_out_behind_a_new_one(monkeypatch):
    async with running() as gateway:
        await gateway.work()
        gateway.progress.on_announcement("b", {"x 1 17": [(2, 31)]}, gateway.log.entries.end)
        gateway.progress.on_filters("b", OUT, differ=False)
        gateway.publish("plain/x", b"new")
        monkeypatch.setattr(entries, "MEMORY_BYTES_MAX", 0)
        for payload in numbers(31):
            gateway.publish("plain/x", payload)
        gateway.outward.open(gateway)
        await gateway.work()
        assert gateway.sent == [b"new", b"30"]


async def test_new_message_leaves_before_it_is_stored_and_a_fault_there_stops_no_turn(caplog):
    async with running() as gateway:
        gateway.outward.open(gateway)
        await gateway.work()
        cursor = gateway.plain.cursor
        gateway.log.append([cursor], LogEntry(0, 0, b"", "plain/x", b"1", 1, "x", 1))
        assert gateway.sent == [b"1"]
        gateway.write = None
        gateway.log.append([cursor], LogEntry(0, 0, b"", "plain/x", b"2", 1, "x", 2))
        assert (cursor.waiting, cursor.end) == (2, gateway.log.entries.end)
        assert "a bridge failed" in caplog.text

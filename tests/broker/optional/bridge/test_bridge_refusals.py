"""Tests that a temporary refusal loses nothing, and that a permanent one costs only what it covers. On virtual time."""

import asyncio
import time

import pytest

from flockmq_broker.mqtt import reason_codes as codes
from flockmq_broker.optional.bridge.outbound import backlog, deferrals, evidence
from flockmq_broker.storage.delivery_log.losses import LossCause
from tests.broker.optional.bridge.brokers import DISCARD, HANG_UP, Disconnect, Habits
from tests.broker.optional.bridge.hosted_site import (
    add_standby,
    bridged,
    drained,
    last_copies,
    losses,
    numbers,
    publish,
    status,
    values,
)
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time

PATIENCE_S = 20
OLD = Habits(mqtt5=False)
ANSWERS = pytest.mark.parametrize(
    "answer",
    [
        pytest.param(HANG_UP, id="hang-up"),
        pytest.param(codes.NOT_AUTHORIZED, id="not-authorized"),
        *(
            pytest.param(answer, id=name, marks=pytest.mark.slow)
            for name, answer in {
                "unspecified": codes.UNSPECIFIED_ERROR,
                "quota": codes.QUOTA_EXCEEDED,
                "silence": DISCARD,
                "disconnect": Disconnect(codes.UNSPECIFIED_ERROR),
            }.items()
        ),
    ],
)
LARGE = bytes(5_000)


@pytest.fixture(autouse=True)
def short_patience(monkeypatch):
    monkeypatch.setattr(evidence, "PATIENCE_MS", PATIENCE_S * 1000)
    monkeypatch.setattr(evidence, "BLOCKING_PATIENCE_MS", PATIENCE_S * 1000)
    monkeypatch.setattr(deferrals, "PAUSE_MS_MAX", deferrals.SHORT_PAUSE_MS_MAX)


def habits_of(answer):
    return OLD if answer == HANG_UP else Habits()


class Quota:
    """Hangs up on a message that costs more than is left of `amount` in the current period."""

    def __init__(self, amount, period_s, cost=lambda payload: 1):
        self._amount, self._period_s, self._cost = amount, period_s, cost
        self._until_s = self._left = 0

    def __call__(self, _, payload):
        if time.monotonic() >= self._until_s:
            self._until_s, self._left = time.monotonic() + self._period_s, self._amount
        if self._cost(payload) > self._left:
            return HANG_UP
        self._left -= self._cost(payload)
        return None


async def keep_publishing(node, seconds, *topics, size_bytes=1):
    """Publish once a second on each topic, and return the payloads."""
    payloads = [each.ljust(size_bytes) for each in numbers(seconds)]
    for payload in payloads:
        for topic in topics:
            await publish(node, topic, [payload])
        await asyncio.sleep(1)
    return payloads


@pytest.mark.slow
@pytest.mark.long_cases
@ANSWERS
async def test_refusal_of_everything_after_a_restart_with_a_backlog_loses_nothing(tmp_path, answer):
    async with bridged(tmp_path, habits_of(answer)) as (broker, site, first):
        broker.answer = lambda *_: answer
        for topic in ("out/a", "out/b"):
            await publish(first, topic, [LARGE, *numbers(30)])
        await site.stop("a")
        node = await site.start("a")
        await asyncio.sleep(4 * PATIENCE_S)
        await until(lambda: "keeps refusing 5000 bytes" in status(node).last_failure, "the note")
        assert "check its quota, access rules and size limit" in status(node).last_failure
        broker.answer = lambda *_: None
        await drained(node)
        for topic in ("out/a", "out/b"):
            assert last_copies(broker.payloads(topic)) == [LARGE, *numbers(30)]
        assert not losses(node)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    "quota",
    [(1, 1), (1, 3), (3, 10), (20, 45), (6_000, 10, len), (12_000, 70, len)],
    ids=str,
)
async def test_quota_that_all_topics_compete_for_loses_nothing(tmp_path, quota):
    async with bridged(tmp_path, OLD) as (broker, _, node):
        broker.answer = Quota(*quota)
        await publish(node, "out/large", [LARGE] * 4)
        payloads = await keep_publishing(node, 5 * PATIENCE_S, "out/a", "out/b", size_bytes=100)
        broker.answer = lambda *_: None
        await drained(node)
        assert not losses(node)
        assert broker.payloads("out/large") == [LARGE] * 4
        assert broker.payloads("out/a") == broker.payloads("out/b") == payloads


@pytest.mark.slow
async def test_rest_of_a_daily_byte_quota_is_no_evidence_against_a_large_message(tmp_path):
    async with bridged(tmp_path, OLD) as (broker, _, node):
        broker.answer = Quota(len(LARGE) - 1, 86_400, len)
        await publish(node, "out/large", [LARGE])
        payloads = await keep_publishing(node, 3 * PATIENCE_S, "out/small", size_bytes=20)
        await until(lambda: broker.payloads("out/small") == payloads, "the small messages")
        broker.answer = lambda *_: None
        await drained(node)
        assert broker.payloads("out/large") == [LARGE]


@pytest.mark.slow
async def test_poison_message_without_other_traffic_waits_and_is_tried_rarely(tmp_path):
    async with bridged(tmp_path, OLD) as (broker, _, node):
        broker.answer = lambda topic, _: HANG_UP if topic == "out/bad" else None
        await publish(node, "out/bad", [b"1"])
        await asyncio.sleep(3 * PATIENCE_S)
        await until(lambda: "keeps refusing 1 bytes" in status(node).last_failure, "the note")
        assert (status(node).waiting, losses(node)) == (1, [])
        assert broker.refusals <= 20


@pytest.mark.slow
@pytest.mark.long_cases
@ANSWERS
async def test_forbidden_topic_is_given_up_while_others_flow(tmp_path, monkeypatch, answer):
    if answer == codes.QUOTA_EXCEEDED:  # such a topic is given up only if it holds up the others
        monkeypatch.setattr(deferrals, "MESSAGES_MAX", 30)
    async with bridged(tmp_path, habits_of(answer)) as (broker, _, node):
        broker.answer = lambda topic, _: answer if topic == "out/bad" else None
        await publish(node, "out/bad", numbers(50)[::-1])
        payloads = await keep_publishing(node, PATIENCE_S, "out/good")
        assert broker.payloads("out/good")
        assert "out_refused" not in status(node).counters
        payloads += await keep_publishing(node, 4 * PATIENCE_S, "out/good")
        await drained(node)
        assert broker.payloads("out/good") == payloads
        assert losses(node) == [(LossCause.REFUSED, 50)]
        assert status(node).counters["out_refused"] == 50
        assert "out_dropped" not in status(node).counters
        broker.answer = lambda *_: None
        await publish(node, "out/bad", [b"allowed now"])
        await until(lambda: broker.payloads("out/bad") == [b"allowed now"], "the next message")


@pytest.mark.long
@pytest.mark.parametrize("topics", [1, 8])
async def test_witnesses_are_found_behind_more_forbidden_messages_than_may_wait(
    tmp_path, monkeypatch, topics
):
    monkeypatch.setattr(backlog, "TAKEN_MAX", 40)
    monkeypatch.setattr(deferrals, "MESSAGES_MAX", 30)
    monkeypatch.setattr(evidence, "PATIENCE_MS", 600_000)
    async with bridged(tmp_path, OLD) as (broker, _, node):
        broker.answer = lambda topic, _: None if topic == "out/good" else HANG_UP
        for payload in numbers(200):
            await publish(node, f"out/{int(payload) % topics}", [payload] * 2)
            await publish(node, "out/good", [payload])
        await until(lambda: broker.payloads("out/good") == numbers(200), "the others", 500)


@pytest.mark.slow
async def test_size_limit_costs_only_the_large_messages_and_their_outdated_value(tmp_path):
    async with bridged(tmp_path, OLD) as (broker, _, node):
        broker.answer = lambda _, payload: HANG_UP if len(payload) > 2_000 else None
        await publish(node, "out/mixed", [b"1", LARGE, b"2", LARGE, b"3"])
        await publish(node, "both/value", [b"old"], retained=True)
        await until(lambda: broker.retained, "the old value")
        await publish(node, "both/value", [LARGE], retained=True)
        await keep_publishing(node, 4 * PATIENCE_S, "out/good", size_bytes=1_000)
        await drained(node)
        assert last_copies(broker.payloads("out/mixed")) == [b"1", b"2", b"3"]
        assert losses(node) == [(LossCause.REFUSED, 3)]
        assert (broker.retained, values(node)) == ({}, {"both/value": LARGE})


@pytest.mark.slow
async def test_later_messages_on_the_topic_are_witnesses_if_the_broker_answers_them(tmp_path):
    async with bridged(tmp_path, Habits()) as (broker, _, node):
        broker.answer = lambda _, payload: codes.UNSPECIFIED_ERROR if payload == b"bad" else None
        await publish(node, "out/x", [b"1", b"bad", b"2"])
        await drained(node)
        assert last_copies(broker.payloads("out/x")) == [b"1", b"2"]
        assert losses(node) == [(LossCause.REFUSED, 1)]


@pytest.mark.parametrize("answer", [codes.TOPIC_NAME_INVALID, Disconnect(codes.PACKET_TOO_LARGE)])
async def test_message_that_the_broker_calls_invalid_needs_no_witness(tmp_path, answer):
    async with bridged(tmp_path, Habits()) as (broker, _, node):
        broker.answer = lambda _, payload: answer if payload == b"bad" else None
        await publish(node, "out/x", [b"1", b"bad", b"2"])
        await drained(node, within_s=PATIENCE_S)
        assert broker.payloads("out/x") == [b"1", b"2"]
        assert losses(node) == [(LossCause.REFUSED, 1)]


@pytest.mark.slow
async def test_qos_0_messages_flow_beside_a_forbidden_topic_and_are_its_witnesses(tmp_path):
    async with bridged(tmp_path, OLD) as (broker, _, node):
        broker.answer = lambda topic, _: HANG_UP if topic == "out/bad" else None
        for payload in numbers(3 * PATIENCE_S):
            for topic in ("out/good", "out/bad"):
                node.publish_nowait(topic, payload)
            await asyncio.sleep(1)
        assert len(set(broker.payloads("out/good"))) > 2 * PATIENCE_S
        assert status(node).counters["out_refused"]


@pytest.mark.slow
async def test_poison_message_does_not_make_the_gateways_take_turns(tmp_path):
    async with bridged(tmp_path, OLD) as (broker, site, node):
        standby = await add_standby(site)
        broker.answer = lambda topic, _: HANG_UP if topic == "out/bad" else None
        await publish(node, "out/bad", [b"1"])
        payloads = await keep_publishing(node, 2 * PATIENCE_S, "out/good")
        await drained(standby)
        assert broker.payloads("out/good") == payloads
        assert (losses(node), losses(standby)) == ([(LossCause.REFUSED, 1)], [])


@pytest.mark.slow
@pytest.mark.parametrize("answer", [HANG_UP, codes.UNSPECIFIED_ERROR])
async def test_one_poison_message_does_not_cost_the_backlog_of_its_topic(
    tmp_path, monkeypatch, answer
):
    monkeypatch.setattr(deferrals, "MESSAGES_MAX", 30)
    async with bridged(tmp_path, habits_of(answer)) as (broker, _, node):
        broker.answer = lambda _, payload: answer if payload == b"bad" else None
        await publish(node, "out/x", [b"bad", *numbers(60)])
        await keep_publishing(node, 3 * PATIENCE_S, "out/good")
        await drained(node)
        assert losses(node) == [(LossCause.REFUSED, 1)]
        assert last_copies(broker.payloads("out/x")) == numbers(60)


@pytest.mark.slow
async def test_quota_of_one_topic_loses_nothing_while_it_holds_up_no_other(tmp_path):
    async with bridged(tmp_path, Habits()) as (broker, _, node):
        broker.answer = lambda topic, _: codes.QUOTA_EXCEEDED if topic == "out/x" else None
        payloads = await keep_publishing(node, 3 * PATIENCE_S, "out/x", "out/good")
        broker.answer = lambda *_: None
        await drained(node)
        assert not losses(node)
        assert last_copies(broker.payloads("out/x")) == payloads


@pytest.mark.slow
async def test_access_rule_that_is_corrected_in_time_loses_nothing_on_a_busy_bridge(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(evidence, "PATIENCE_MS", 600_000)
    async with bridged(tmp_path, Habits()) as (broker, _, node):
        broker.answer = lambda topic, _: codes.NOT_AUTHORIZED if topic == "out/x" else None
        await publish(node, "out/x", [b"1"])
        for _ in range(3 * PATIENCE_S):
            await publish(node, "out/good", numbers(30))
            await asyncio.sleep(1)
        assert not losses(node)
        assert len(broker.payloads("out/good")) == 3 * PATIENCE_S * 30
        broker.answer = lambda *_: None
        await drained(node)
        assert broker.payloads("out/x") == [b"1"]

"""What a faulty device sends about sessions does no harm, and what was stored opens."""

import asyncio
from itertools import pairwise

import msgspec
import pytest

from bench.common.archives import unpack
from flockmq_broker.mqtt import packets
from flockmq_broker.optional.migration.checkpoints import Checkpoint, Checkpoints
from flockmq_broker.optional.migration.host import MigrationError
from flockmq_broker.optional.migration.wire import (
    BacklogPage,
    CutRequest,
    OpenRequest,
    OpenResponse,
    ProgressReport,
    ReadRequest,
    SessionProgress,
    SessionStatus,
)
from flockmq_broker.storage.delivery_log.entry import LogEntry
from flockmq_broker.topics.clients_topic import CLIENTS_TOPIC, MIGRATION_RPC_PREFIX
from tests.broker.optional.migration.site import HERE, Refusal, numbers
from tests.support.paths import DATA

STORED = DATA / "moving/state.tar.gz"


@pytest.mark.virtual_time
async def test_malformed_messages_are_ignored(site):
    await site.boot("ab")
    client = await site.subscribed("a")
    head, encode = MIGRATION_RPC_PREFIX + b"number\1\0\0\0\1", msgspec.msgpack.encode
    for payload in (
        MIGRATION_RPC_PREFIX,
        MIGRATION_RPC_PREFIX + b"number\1\0\5\0\2",
        head + b"\xc1",
        head + b"\x91" * 5000,
        head + encode([False, [99]]),
        head + encode([False, [4, 1, {"a": 1}]]),
        head + encode([True, None]),
        b'{"sessions":',
        b'{"sessions":[[1,2,-3,1]]}',
        b'{"sessions":[[1,2,3,9]]}',
        b'{"sessions":[[1,2,3,0]],"asks":true}',
    ):
        site["b"].migration._host.send(payload)
    await asyncio.sleep(0.1)
    assert await client.connect("b")


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_clients_can_neither_write_nor_read_messages_about_sessions(site):
    await site.boot("ab")
    other = await site.subscribed("b", topic_filter="#", name="other", address=HERE)
    await (await site.subscribed("a")).leave()
    name = site["a"].migration.owner.sessions["c"].name
    ended = msgspec.json.encode({"sessions": [[name.key, name.line, name.epoch + 1, 3]]})
    other.send(packets.encode_publish(CLIENTS_TOPIC, ended, 1, packet_id=1))
    await asyncio.sleep(1)
    assert (site.holders(), other.got) == (["a"], [])


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_device_gets_no_session_under_another_name_and_no_loan_of_another(site):
    await site.boot("abc")
    await site.subscribed("a")
    await site.subscribed("a", name="local", address=HERE)
    name = site["a"].migration.owner.sessions["c"].name
    call, call_of_c = site["b"].migration._channel.call, site["c"].migration._channel.call
    for session, key in (("local", name.key), ("c", name.key + 1)):
        assert (
            await call("a", OpenRequest(session, key, name.line, None), OpenResponse | None) is None
        )
    opened = await call("a", OpenRequest("c", name.key, name.line, None), OpenResponse)
    report = ProgressReport(
        [SessionProgress("c", 1, 1, 1, SessionStatus(1, 1, None, 1), wants_exact=False, vector=1)],
        [],
    )
    for asker, request in (
        (call_of_c, CutRequest(opened.loan, {})),
        (call, ReadRequest(opened.loan)),
        (call, report),
    ):
        with pytest.raises(MigrationError, match="a says"):
            await asker("a", request, object)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_fetch_that_is_given_up_lets_the_session_go_on(site):
    await site.boot("ab")
    await site.subscribed("a")
    name, call = site["a"].migration.owner.sessions["c"].name, site["b"].migration._channel.call
    opened = await call("a", OpenRequest("c", name.key, name.line, None), OpenResponse)
    await call("a", CutRequest(opened.loan, {}), object)
    assert site["a"].clients.sessions["c"].pauses == 1
    await asyncio.sleep(32)
    assert (site["a"].clients.sessions["c"].pauses, site["a"].clients.trie.count) == (0, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    "answer",
    [
        BacklogPage([LogEntry(0, 0, b"", "local/x", b"", 1, "a", 1)], is_last=True),
        BacklogPage([LogEntry(0, 0, b"", "t/#", b"", 1, "a", 1)], is_last=True),
        BacklogPage([LogEntry(0, 0, b"", "t", b"", 3, "a", 1)], is_last=True),
        BacklogPage([LogEntry(0, 0, b"", "t", b"", 1, "", 70_000)], is_last=True),
        OpenResponse(1, {"mesh/#": 1}, {}),
        OpenResponse(1, {"a#": 1}, {}),
    ],
)
@pytest.mark.virtual_time
async def test_session_with_invalid_messages_or_filters_is_not_taken(site, answer):
    await site.boot("ab")
    client = await site.subscribed("a")
    await client.leave()
    channel = site["a"].migration._channel
    serve, kind = channel._serve, ReadRequest if isinstance(answer, BacklogPage) else OpenRequest
    channel._serve = lambda sender, request: (
        asyncio.sleep(0, answer) if isinstance(request, kind) else serve(sender, request)
    )
    with pytest.raises(Refusal):
        await client.connect("b")
    assert site.holders() == ["a"]
    assert [kind for kind, _ in site["b"].clients.log.cursors] == ["copy"]


@pytest.mark.parametrize("device", "ab")
@pytest.mark.virtual_time
async def test_stored_session_and_copy_open(site, device):
    """Both devices were stopped while the client had not answered two of three messages."""
    unpack(STORED.read_bytes(), site.folder)
    await site.boot(device + "c", 2)
    client = site.client()
    assert await client.connect("c")
    await asyncio.sleep(0.1)
    assert client.got == numbers(1, 3)
    assert [packet[3] for packet in client.packets] == [2, 3]


def test_marks_of_a_long_backlog_are_few_and_close():
    marks = Checkpoints()
    for number in range(1, 100_001, 10):
        marks.add(Checkpoint(number, {}, 0.0))
    kept = [mark.number for mark in marks.all]
    assert len(kept) < 400
    assert max(b - a for a, b in pairwise(kept)) < 100_000 / 16

"""Messages at QoS 0 between real nodes: which ones overtake, and when their publisher waits."""

import asyncio

from flockmq_broker.mesh.dispatch.neighbours import Neighbours
from tests.broker.node.fleet import Listener, chain
from tests.support.waiting import until

TRACKS = "flock/v1/town/tracks/a/eye"
EXPIRY_OF_5_S = bytes((2, 0, 0, 0, 5))


async def test_only_track_reports_and_commands_overtake_other_messages(tmp_path):
    async with chain(tmp_path, "ab") as (a, b):
        got = Listener(b)
        a.leased_topics.own("speed", is_exclusive=False)
        a.ingress.client_publish("t", b"1", 0, retained=False)
        a.ingress.client_publish("t", b"2", 0, retained=False, properties=EXPIRY_OF_5_S)
        a.publish_nowait(TRACKS, b'{"ttl_ms":5000}')
        a.leased_topics.publish("speed", b"1", 5_000, b"0")
        await until(lambda: got.payloads("t") == [b"1", b"2"], "both messages")
        topics = [each.topic for each in got.received if each.topic in {TRACKS, "speed", "t"}]
        assert topics == [TRACKS, "speed", "t", "t"]


async def test_only_messages_of_users_wait_for_a_fast_link(tmp_path, monkeypatch):
    async with chain(tmp_path, "a") as (node,):
        monkeypatch.setattr(Neighbours, "outruns_fast_link", lambda *_: True)
        publishing = asyncio.create_task(node.publish("t", b"1"))
        for topic in (TRACKS, "local/t") * 3:
            await node.publish(topic, b"{}")
        assert not publishing.done()
        monkeypatch.undo()
        await publishing

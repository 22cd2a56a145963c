"""Messages at QoS 0 between real nodes: which ones overtake, and when their publisher waits."""

from tests.broker.node.fleet import Listener, chain
from tests.support.waiting import until

TRACKS = "flock/v1/town/tracks/a/eye"
EXPIRY_OF_5_S = bytes((2, 0, 0, 0, 5))


async def test_only_reports_and_commands_overtake(tmp_path):
    async with chain(tmp_path, "ab") as (a, b):
        got = Listener(b)
        a.own_topic("speed", is_exclusive=False)
        a.client_publish("t", b"1", 0, retained=False)
        a.client_publish("t", b"2", 0, retained=False, properties=EXPIRY_OF_5_S)
        a.publish_nowait(TRACKS, b'{"ttl_ms":5000}')
        a.publish_leased("speed", b"1", 5_000, b"0")
        await until(lambda: got.payloads("t") == [b"1", b"2"], "both messages")
        topics = [each.topic for each in got.received if each.topic in {TRACKS, "speed", "t"}]
        assert topics == [TRACKS, "speed", "t", "t"]

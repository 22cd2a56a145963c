"""Latencies for `/metrics`, measured from messages."""

from types import SimpleNamespace

from flockmq.features.http.metrics.latencies import LatencyHistograms
from flockmq_broker.topics import topic_names
from tests.agent.world.world_inputs import delivered


def test_invalid_inference_of_a_program_is_not_counted():
    subscribers = []
    node = SimpleNamespace(
        device="a",
        subscribe=lambda each, **_: subscribers.append(each),
        watch_events=lambda callback: None,
        watch_syncs=lambda callback: None,
    )
    latencies = LatencyHistograms(node, "s")
    topic = topic_names.inference_topic(site="s", device="a", name="m")
    payloads = (b"hello", b"", b'{"latency_ms": 5}')
    subscribers[0]([delivered("a", 1, topic, payload) for payload in payloads])
    assert latencies._decisions.cumulated()[-1][1] == 1

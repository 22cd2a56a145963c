"""Traffic leaves a relay whose event loop is overloaded, although its links are the quickest."""

from statistics import median

import pytest

from flockmq_broker.mesh.limits import MS
from sim.path import PathConditions
from tests.broker.mesh.slow_links import Radio

PAUSE_MS = 300
PERIOD_MS = 50


def send(radio, seconds, qos, *, pauses):
    """Let `a` publish for some seconds. Meanwhile the relay `r` may work only for a moment between its pauses."""
    network = radio.network
    for at_ms in range(0, seconds * 1_000, PERIOD_MS):
        if pauses and at_ms % PAUSE_MS == 0:
            for source in "ab":
                network.clog(source, "r", network.now_ns + (PAUSE_MS - 1) * MS)
        radio.publish("reading", 2_000, qos=qos)
        network.run(PERIOD_MS)


@pytest.mark.slow
@pytest.mark.parametrize("qos", [0, 1])
def test_traffic_leaves_an_overloaded_relay_within_seconds(qos):
    radio = Radio(ar=100, rb=100, ad=100, db=100)
    for path in ("ad", "da", "db", "bd"):
        radio.network.path(*path).conditions = PathConditions(8, 1)
    send(radio, 3, qos, pauses=False)
    assert median(radio.delays_ms("b", "reading")) < 8
    assert radio.network.path("d", "b").sent_bytes < radio.bytes_to("b") / 5, "d is not used"
    send(radio, 3, qos, pauses=True)
    before = len(radio.arrivals["b", "reading"])
    send(radio, 3, qos, pauses=True)
    delays_ms = radio.delays_ms("b", "reading")[before:]
    assert len(delays_ms) == 3_000 / PERIOD_MS
    assert 16 < median(delays_ms) <= max(delays_ms) < 40, "all take the detour d"

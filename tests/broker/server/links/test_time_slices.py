"""A link that has used up its time slice stops reading, and continues in a later turn."""

import pytest

from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.server.transport.time_slices import TimeSlices
from tests.broker.node.fleet import Listener, established, start
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.waiting import until


@pytest.mark.slow_cases
@pytest.mark.parametrize("steady_kbit_s", [None, 2_000])
async def test_frames_that_wait_for_a_later_turn_arrive_in_order(
    tmp_path, monkeypatch, steady_kbit_s
):
    monkeypatch.setattr(TimeSlices, "is_over_for", defer_every_read)
    fleet = FleetIdentities(tmp_path)
    tls = {name: fleet.tls(name)._replace(steady_kbit_s=steady_kbit_s) for name in "ab"}
    a, b = [await start(name, tmp_path / "state", tls=tls[name]) for name in "ab"]
    try:
        a.dial(Neighbour("b", "127.0.0.1", b.link_port))
        await until(lambda: established(a) and established(b), "a link")
        listeners = Listener(a), Listener(b)
        payloads = [b"%1000d" % number for number in range(20)]
        for payload in payloads:
            for node in (a, b):
                await node.publish(node.device, payload, qos=1)
        await until(
            lambda: listeners[0].payloads("b") == listeners[1].payloads("a") == payloads,
            "all messages in both directions",
        )
    finally:
        await a.stop()
        await b.stop()


def defer_every_read(slices, read_bytes):
    slices.is_over()  # starts the slice, at whose end deferred work continues
    return True

"""Silent links are pinged often, active ones only to measure the round trip."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from flockmq_broker.mesh.dispatch.publish_options import Policy
from flockmq_broker.mesh.events import CloseLink
from flockmq_broker.mesh.limits import (
    LINK_TIMEOUT_MS,
    MS,
    PING_INTERVAL_MS,
    RTT_INTERVAL_MS,
    SLOWEST_RTT_MS,
)
from flockmq_broker.mesh.state_machine import Mesh
from flockmq_broker.mesh.wire import frame
from sim.network import Network

_WALL_MS = 1_700_000_000_000
_STEP_MS = 10


class Pair:
    """Two linked meshes. A frame arrives in the step in which it is sent."""

    def __init__(self) -> None:
        self.now_ns = 1_000 * MS
        self.meshes = {
            name: Mesh(name, Random(1), now_ns=self.now_ns, wall_ms=_WALL_MS) for name in "ab"
        }
        self.pings: Counter[str] = Counter()
        """Pings by sender."""
        self.silent = ""
        """A device whose frames are lost."""
        self.closed: list[str] = []
        for name, other in ("ab", "ba"):
            self.meshes[name].link_up(other, self.now_ns)

    def step(self) -> None:
        self.now_ns += _STEP_MS * MS
        for name, other in ("ab", "ba"):
            mesh = self.meshes[name]
            if mesh.next_timer() <= self.now_ns:
                mesh.handle_timer(self.now_ns)
            mesh.finish_bundles(self.now_ns)
            for data in mesh.frames_to_send(other, 1 << 20, self.now_ns):
                self.pings[name] += sum(kind == frame.PING for kind, _ in frame.decode_frame(data))
                if name != self.silent:
                    self.meshes[other].receive(name, data, self.now_ns)
            mesh.take_changes()
            while mesh.events:
                event = mesh.events.popleft()
                if isinstance(event, CloseLink):
                    self.closed.append(name)

    def run(self, seconds: int, *, publishers: str = "") -> None:
        for at_ms in range(0, seconds * 1000, _STEP_MS):
            for name in publishers:
                if at_ms % 200 == 0:
                    self.meshes[name].publish(f"t/{name}", b"x", self.now_ns, Policy(qos=1))
            self.step()


def test_active_neighbour_is_pinged_only_to_measure_the_round_trip() -> None:
    pair = Pair()
    pair.run(2)
    pair.pings.clear()
    pair.run(20, publishers="ab")
    expected = 20_000 // RTT_INTERVAL_MS
    assert expected - 1 <= pair.pings["a"] <= expected + 1
    assert expected - 1 <= pair.pings["b"] <= expected + 1


def test_idle_link_is_pinged_by_one_side_at_a_time() -> None:
    pair = Pair()
    pair.run(2)
    pair.pings.clear()
    pair.run(20)
    quiet_seconds = 20_000 // (2 * PING_INTERVAL_MS)
    assert (
        quiet_seconds // 2 <= pair.pings.total() <= quiet_seconds + 2 * (20_000 // RTT_INTERVAL_MS)
    )
    assert not pair.closed


def test_silent_neighbour_is_pinged_twice_before_its_link_is_closed() -> None:
    pair = Pair()
    pair.run(2)
    pair.pings.clear()
    pair.silent = "b"
    while not pair.closed:
        pair.step()
    assert pair.pings["a"] >= 2
    assert pair.closed == ["a"]


def test_neighbour_that_sends_only_direct_messages_is_not_silent() -> None:
    """On a slow link its pings wait behind them."""
    pair = Pair()
    pair.run(2)
    pair.silent = "a"
    for _ in range(5):
        pair.run(1)
        pair.meshes["b"].neighbours.on_direct("a", 60_000, pair.now_ns)
    assert "b" not in pair.closed


@pytest.mark.slow
def test_link_survives_a_radio_that_sleeps_and_is_watched_closely_once_it_is_awake() -> None:
    network, random = Network("ab", [("a", "b")]), Random(1)
    mesh = network.devices["a"].running
    for sleep_ms in [1_500, *(random.randint(100, 2_800) for _ in range(100))]:
        network.clog("a", "b", network.now_ns + sleep_ms * MS)  # b hears nothing while it sleeps
        network.run(sleep_ms + 5)
    assert "links_closed" not in mesh.statistics().counters
    assert "links_closed" not in network.devices["b"].running.statistics().counters
    network.run(SLOWEST_RTT_MS + RTT_INTERVAL_MS)
    network.kill("b", silent=True)
    network.run(LINK_TIMEOUT_MS)
    assert mesh.statistics().counters["links_closed"] == 1

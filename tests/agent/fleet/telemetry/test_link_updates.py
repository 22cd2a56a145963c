"""Which link states are published, and when those of absent devices are deleted."""

from types import SimpleNamespace

from flockmq_agent.contract.messages import Heartbeat, Link, encode
from flockmq_agent.fleet.telemetry.link_updates import (
    FORGET_S,
    LOST_S,
    NEXT_S,
    REFRESH_S,
    LinkState,
    LinkUpdates,
)
from flockmq_agent.world.reducer import World
from flockmq_broker.topics.delivered import Delivered

S = 1_000_000_000
SITE = "s"


class LinkView:
    """The world of one device, filled by the test."""

    def __init__(self, device="b"):
        self.world = World(SITE, device)
        self.updates = LinkUpdates(device)
        self.device = device
        self._clock = 0

    def tell(self, topic, payload, origin, at_s):
        self._clock += 1
        stamp = int(at_s * 1000) << 16 | self._clock
        topic = f"flock/v1/{SITE}/{topic}"
        message = Delivered(origin, 1, stamp, 0, topic, payload, retained=False, rebuild=False)
        self.world.apply(message, int(at_s * S))

    def link(self, device, peer, state="up", at_s=0.0):
        link = Link(state=state, rtt_ms=None, at_ms=1)
        self.tell(f"link/{device}/{peer}", encode(link), device, at_s)

    def heartbeat(self, device, at_s):
        beat = Heartbeat(at_ms=1, incarnation=1, uptime_s=1.0, links=1, sequence=1)
        self.tell(f"heartbeat/{device}", encode(beat), device, at_s)

    def due(self, now_s, **rtts_ms):
        peers = [SimpleNamespace(name=n, established=True, rtt_ms=r) for n, r in rtts_ms.items()]
        news = self.updates.changes(peers, self.world.snapshot(), now_s)
        for link in news:
            self.link(self.device, link.peer, link.state, now_s)
        return news

    def stale(self, now_s):
        return self.updates.stale(self.world.snapshot(), int(now_s * S))


def test_link_is_published_when_it_changes_and_every_minute():
    fleet = LinkView()
    assert fleet.due(0.0, a=10.0) == [LinkState("a", "up", 10.0)]
    assert fleet.due(5.0, a=14.0) == []
    assert fleet.due(10.0, a=16.0) == [LinkState("a", "up", 16.0)]
    assert fleet.due(15.0, a=12.0) == []
    assert fleet.due(10.0 + REFRESH_S, a=16.0) == [LinkState("a", "up", 16.0)]


def test_small_changes_of_a_fast_link_are_not_published():
    fleet = LinkView()
    fleet.due(0.0, a=0.5)
    assert fleet.due(5.0, a=4.0) == []


def test_link_that_was_down_for_a_moment_is_published_as_up_again():
    fleet = LinkView()
    fleet.due(0.0, a=1.0)
    fleet.link("b", "a", "down", 1.0)
    assert fleet.due(5.0, a=1.0) == [LinkState("a", "up", 1.0)]


def test_deleted_link_is_published_again():
    fleet = LinkView()
    fleet.due(0.0, a=1.0)
    fleet.tell("link/b/a", b"", "c", 1.0)
    assert fleet.due(5.0, a=1.0) == [LinkState("a", "up", 1.0)]


def test_link_from_before_a_restart_is_down_if_it_does_not_return():
    fleet = LinkView()
    fleet.link("b", "a")
    assert fleet.due(LOST_S - 1) == []
    assert fleet.due(LOST_S) == [LinkState("a", "down", None)]
    assert fleet.due(LOST_S + 5) == []


def test_links_of_a_silent_device_are_deleted_by_one_device_after_the_other():
    fleet = LinkView()
    fleet.link("gone", "a")
    fleet.link("a", "b")
    for device in ("a", "gone"):
        fleet.heartbeat(device, 0.0)
    fleet.heartbeat("a", FORGET_S)
    assert fleet.stale(FORGET_S + 1) == []
    fleet.heartbeat("a", FORGET_S + NEXT_S)
    assert fleet.stale(FORGET_S + NEXT_S) == [("gone", "a")]


def test_own_link_to_a_lost_neighbour_is_deleted():
    fleet = LinkView()
    fleet.link("b", "gone", "down")
    assert fleet.stale(FORGET_S - 1) == []
    assert fleet.stale(FORGET_S) == [("b", "gone")]

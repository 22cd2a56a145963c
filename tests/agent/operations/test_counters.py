"""The fleet's counters: lines of cameras, and corrections by people."""

from types import SimpleNamespace

from flockmq_agent.contract.messages import encode
from flockmq_agent.core.parts.events import CountEvent
from flockmq_agent.operations.counters import COUNTERS_MAX, FleetCounters
from flockmq_agent.world.reducer import World
from flockmq_broker.mesh.retained_map.read_back import ReadBack
from tests.agent.operations.one_device import lone_writer
from tests.agent.world.world_inputs import SITE, clock, delivered


class CounterView:
    """A device's view of the counters, which another device has counted on, too."""

    def __init__(self):
        self.device, self.site, self.at = "shop", SITE, 0
        self.node = SimpleNamespace(
            device="shop",
            incarnation=7,
            read_back=ReadBack(),
            clock=lambda: clock(self.at),
            clock_state=SimpleNamespace(may_lag=False),
            retained_value=lambda _: None,
            ingress=SimpleNamespace(has_neighbours=lambda: True),
        )
        self.world = World(SITE, "shop")
        self.counter = self.world.counter
        self.counts = lone_writer(FleetCounters, self)
        self.receive("back", 0, b'{"replicas": {"1": [10, 3]}}')

    def receive(self, device, at, payload, name="entry"):
        message = delivered(device, clock(at), f"flock/v1/{SITE}/count/{device}/{name}", payload)
        self.at = max(self.at, at)
        self.world.apply(message, 1)
        self.counts.listens()["count"](message, None)

    def count(self, counts):
        self.counts.listens()[CountEvent](CountEvent(list(counts)))

    def publish(self, topic, message):
        self.publish_effect(topic, encode(message))
        return True

    def publish_effect(self, topic, payload):
        self.receive("shop", self.at + 1, payload, topic.rpartition("/")[2])


def test_start_whose_clock_is_behind_the_contribution_of_a_lost_disk_still_counts():
    fleet = CounterView()
    fleet.count([("entry", 1)])
    fleet.counts.publish()
    fleet.receive("shop", 10**6, b'{"replicas": {"3": [500, 0]}}')
    fleet.counts.publish()
    assert fleet.counter("entry").value == 7 + 501


def test_crossings_of_several_doors_add_up():
    fleet = CounterView()
    fleet.count([("entry", 1), ("entry", 1), ("entry", -1), ("side", 4)])
    fleet.counts.publish()
    assert dict(fleet.counter("entry").replicas())["shop:7"] == (2, 1)
    assert fleet.world.snapshot().counts == {"entry": 8, "side": 4}


def test_total_is_corrected_and_later_crossings_count():
    fleet = CounterView()
    fleet.count([("entry", 5)])
    fleet.counts.set("entry", 2)
    fleet.count([("entry", 1)])
    fleet.counts.publish()
    assert fleet.counter("entry").value == fleet.world.snapshot().counts["entry"] == 3


def test_new_counter_can_be_set():
    fleet = CounterView()
    fleet.counts.set("stock", 5)
    fleet.counts.set("empty", 0)
    assert fleet.world.snapshot().counts == {"entry": 7, "stock": 5, "empty": 0}


def test_counters_that_wait_are_limited():
    fleet = CounterView()
    fleet.count((f"line-{number}", 1) for number in range(COUNTERS_MAX + 5))
    published = []
    fleet.publish = lambda topic, _: published.append(topic)
    fleet.counts.publish()
    assert len(published) == COUNTERS_MAX

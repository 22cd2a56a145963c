"""The fleet's counters: lines of cameras, and corrections by people."""

from types import SimpleNamespace

import pytest

from flockmq_agent.contract.messages import decode
from flockmq_agent.fleet.telemetry.counters import COUNTERS_MAX, FleetCounters
from flockmq_agent.world.replicas import counter_of

OTHER = counter_of("back", decode("count", b'{"replicas": {"1": [10, 3]}}'))


class CounterView:
    """A device's view of the counters, which another device has counted on, too."""

    def __init__(self):
        self.counters = {"entry": OTHER}
        self.retained = {}
        self.device = "shop"
        self.site = "town"
        self.node = SimpleNamespace(incarnation=7, publish_nowait=self._retain)
        self.counts = FleetCounters(self, self)

    def _retain(self, topic, payload, *, retained):
        assert retained
        self.retained[topic] = payload

    def counter(self, name):
        return self.counters.get(name) or type(OTHER)()

    def snapshot(self):
        return SimpleNamespace(counts={name: each.value for name, each in self.counters.items()})

    def publish(self, topic, message):
        name = topic.rpartition("/")[2]
        self.counters[name] = self.counter(name).join(counter_of(self.device, message))
        return True


def test_crossings_of_several_doors_add_up():
    fleet = CounterView()
    fleet.counts.add([("entry", 1), ("entry", 1), ("entry", -1), ("side", 4)])
    fleet.counts.publish()
    assert dict(fleet.counter("entry").replicas())["shop:7"] == (2, 1)
    fleet.counts.publish_totals()
    assert fleet.retained == {"local/flockmq/count/entry": b"8", "local/flockmq/count/side": b"4"}


def test_total_may_have_zeros_in_front():
    fleet = CounterView()
    fleet.counts.correct("local/flockmq/count/entry/set", b"0012")
    fleet.counts.publish()
    assert fleet.counter("entry").value == 12


def test_total_is_corrected_and_later_crossings_count():
    fleet = CounterView()
    fleet.counts.add([("entry", 5)])
    fleet.counts.correct("local/flockmq/count/entry/set", b" 2\n")
    fleet.counts.add([("entry", 1)])
    fleet.counts.publish()
    assert fleet.counter("entry").value == 3
    fleet.counts.correct("local/flockmq/count/entry", b"3")  # its own total
    fleet.counts.publish()
    assert fleet.counter("entry").value == 3


@pytest.mark.parametrize(
    ("name", "payload", "reason"),
    [
        ("entry", b"five", "publish a number such as 12"),
        ("entry", b"-1", "publish a number such as 12"),
        ("entry", b"ON", "publish a number such as 12"),
        ("entry", b"1.250", "publish a number such as 12"),
        ("entry", b"9" * 5_000, "publish a number such as 12"),
        ("entri", b"5", "known are: entry"),
    ],
)
def test_correction_that_makes_no_sense_is_explained(caplog, name, payload, reason):
    fleet = CounterView()
    fleet.counts.correct(f"local/flockmq/count/{name}/set", payload)
    fleet.counts.publish()
    assert fleet.counters == {"entry": OTHER}
    assert reason in caplog.text


def test_counters_that_wait_are_limited():
    fleet = CounterView()
    fleet.counts.add((f"line-{number}", 1) for number in range(COUNTERS_MAX + 5))
    fleet.counts.publish()
    assert len(fleet.counters) == COUNTERS_MAX + 1

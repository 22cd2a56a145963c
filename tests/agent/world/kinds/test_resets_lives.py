"""Random histories of a counter that several devices set, against an oracle that keeps every operation.

Each device has its real counters and world. Its messages reach the others late, in any order, or only as part of a
later one. The oracle knows no contributions or marks: a device has seen the operations behind each message that it has
got.
"""

from itertools import count
from random import Random
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from flockmq_agent.contract.errors import OperationRefused
from flockmq_agent.contract.messages import encode
from flockmq_agent.operations import counters
from flockmq_agent.operations.counters import FleetCounters
from flockmq_agent.world.reducer import World
from flockmq_agent.world.state.writer_quotas import ClassQuota
from flockmq_broker.mesh.retained_map.read_back import ReadBack
from tests.agent.operations.one_device import lone_writer
from tests.agent.world.world_inputs import SITE, clock, delivered

NAME = "Score_1"
HISTORIES = 4
STEPS = 40


class Addition(NamedTuple):
    at: int
    device: str
    amount: int


class Set(NamedTuple):
    at: int
    device: str
    total: int
    seen: frozenset


def expected_total(operations):
    """Return the newest total, plus the additions that no `set` had seen."""
    sets = sorted(each for each in operations if isinstance(each, Set))
    replaced = frozenset().union(*(each.seen for each in sets))
    left = [each.amount for each in operations - replaced if isinstance(each, Addition)]
    return (sets[-1].total if sets else 0) + sum(left)


class Device:
    """One disk of a device, across its starts."""

    def __init__(self, name, history):
        self.device, self.site, self._history = name, SITE, history
        self.seen, self._stored = set(), []
        self.start()

    def start(self):
        self.node = SimpleNamespace(
            device=self.device, incarnation=next(self._history.times), read_back=ReadBack(),
            clock_state=SimpleNamespace(may_lag=False),
            clock=lambda: clock(next(self._history.times)), retained_value=self._retained,
            ingress=SimpleNamespace(has_neighbours=lambda: False),
        )  # fmt: skip
        self.world = World(SITE, self.device)
        self.world.apply_batch(self._stored, 1)
        self.counters = lone_writer(FleetCounters, self)

    @property
    def total(self):
        return self.world.snapshot().counts.get(NAME, 0)

    def _retained(self, topic):
        return next((each.payload for each in self._stored[::-1] if each.topic == topic), None)

    def copy(self):
        """Return a device that starts from a backup of this disk."""
        restored = Device(self.device, self._history)
        restored.seen, restored._stored = set(self.seen), list(self._stored)
        restored.start()
        return restored

    def add(self, amount):
        self.seen.add(Addition(next(self._history.times), self.device, amount))
        self.counters.add(NAME, (amount, ""))

    def set(self, total):
        additions = frozenset(each for each in self.seen if isinstance(each, Addition))
        self.seen.add(Set(next(self._history.times), self.device, total, additions))
        self.counters.set(NAME, total)

    def receive(self, message, operations):
        self._stored.append(message)
        self.seen |= operations
        self.world.apply(message, 1)

    def publish(self, topic, message):
        if (
            "/count/" in topic
        ):  # all messages arrive in the end, so none needs a copy on `outdone-count/`
            self.publish_effect(topic, encode(message))
        return True

    def publish_effect(self, topic, payload):
        message = delivered(self.device, self.node.clock(), topic, payload)
        own = frozenset(each for each in self.seen if each.device == self.device)
        self._history.sent.append((message, own))
        self.receive(message, own)


class History:
    def __init__(self, seed, names="abc"):
        self.times, self.sent, self.random = count(1), [], Random(seed)
        self.devices = {name: Device(name, self) for name in names}

    def step(self, kind):
        device = self.random.choice(list(self.devices.values()))
        match kind:
            case "add":
                device.add(self.random.randint(-50, 100))
            case "set":
                device.set(self.random.choice([0, 0, max(device.total, 0), 1_000, 50_000]))
            case "hear" if self.sent:
                device.receive(*self.random.choice(self.sent[-8:]))
            case "restart":
                device.start()
            case "wipe":
                self.devices[device.device] = Device(device.device, self)

    def converge(self):
        """Give every device all messages, each in an order of its own."""
        for device in self.devices.values():
            for each in self.random.sample(self.sent, len(self.sent)):
                device.receive(*each)


def histories(seed, further):
    kinds = ["add", "add", "set", "hear", "hear", "hear", "hear", "restart", further]
    for number in range(seed * HISTORIES, (seed + 1) * HISTORIES):
        history = History(number)
        for kind in history.random.choices(kinds, k=STEPS):
            history.step(kind)
        history.converge()
        yield history


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("further", ["add", "wipe"])
def test_newest_set_wins_and_additions_that_no_set_had_seen_count_on_top(seed, further):
    for history in histories(seed, further):
        for device in history.devices.values():
            assert device.total == expected_total(device.seen)


@pytest.mark.parametrize("setter", ["a", "b"])
def test_sets_before_and_after_a_restored_backup_each_replace_what_they_have_seen(setter):
    history = History(0)
    a, b, c = history.devices.values()
    a.add(1)
    backup = a.copy()
    a.add(20)
    c.receive(*history.sent[-1])
    c.set(1_000)
    a = history.devices["a"] = backup.copy()
    a.add(300)
    b.receive(*history.sent[-1])
    history.devices[setter].set(50_000)
    history.converge()
    assert [each.total for each in (a, b, c)] == [50_000] * 3


def test_set_is_refused_before_the_worlds_would_evict_a_contribution(monkeypatch):
    monkeypatch.setattr(counters, "_QUOTA", ClassQuota(12_000, has_tables=True))
    history = History(0, [f"d{number}" for number in range(16)])
    for device in history.devices.values():
        device.add(1)
    history.converge()
    for name in "other", "third", "fourth":
        device.counters.add(name, (1, ""))
    with pytest.raises(OperationRefused, match="fill its quota"):
        device.set(0)
    assert device.total == 16

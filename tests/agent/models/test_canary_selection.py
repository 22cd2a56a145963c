"""Canaries: which devices try a version first, wait or hold it; and simulated fleets with different views."""

import math
from dataclasses import dataclass, field
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_agent.models.rollout.canary_selection import (
    FALLEN_MAX,
    ROUND_NS,
    SETTLE_NS,
    UNTRIED,
    CanarySelection,
    PeerStatus,
)
from flockmq_agent.models.rollout.input_fit import ResultCounts

S = 1_000_000_000
WINDOW_S = 30.0
MANIFEST = 64 * "a"
NAMES = [f"d{number}" for number in range(10)]


def rollout(device="d0", fraction=0.2, *, now_ns=0):
    return CanarySelection(MANIFEST, fraction, WINDOW_S, device, now_ns)


def waiting(*names):
    return {name: PeerStatus("waiting") for name in names}


def canaries(fraction, names=NAMES, statuses=None, now_ns=SETTLE_NS):
    """Return the devices that start first, each by its own decision."""
    going = set()
    for name in names:
        others = [other for other in names if other != name]
        reported = statuses or {}
        received = waiting(*others) | {one: each for one, each in reported.items() if one != name}
        if rollout(name, fraction).decide(others, received, now_ns).state == "go":
            going.add(name)
    return going


@pytest.mark.parametrize(
    ("fraction", "count"), [(0.01, 1), (0.1, 1), (0.11, 2), (0.3, 3), (0.95, 10), (1.0, 10)]
)
def test_number_of_canaries_is_the_fraction_rounded_up(fraction, count):
    assert len(canaries(fraction)) == count


@pytest.mark.parametrize(
    ("results", "count"),
    [([(5, 0), (6, 0), (6, 0)], 1), ([(5, 0), (6, 0), (6, 1)], 9), ([(0, 0)] * 3, 9)],
    ids=["driving", "stopped", "without a version"],
)
def test_canary_that_may_not_move_releases_no_robots_that_drive(results, count):
    going = 0
    for name in NAMES[1:]:
        selection, others = rollout(name, 0.1), [other for other in NAMES if other != name]
        statuses = waiting(*others) | {"d0": PeerStatus("active", UNTRIED)}
        for counts in results:
            selection.note_results(ResultCounts(*counts))
        going += selection.decide(others, statuses, SETTLE_NS).state == "go"
    assert going == count


def test_all_devices_start_at_once_without_canaries():
    bad = {"d1": PeerStatus("failed", "does not load")}
    assert rollout(fraction=0.0).decide(["d1"], bad, 0).state == "go"


def test_no_device_starts_before_the_manifest_has_spread():
    assert rollout().decide([], {}, SETTLE_NS - 1).state == "waiting"


def test_single_device_is_its_own_canary():
    assert rollout().decide([], {}, SETTLE_NS).state == "go"


def test_devices_without_a_status_are_not_selected():
    """Relays, and devices with another model, would never become healthy."""
    assert rollout(fraction=0.01).decide(NAMES[1:], {}, SETTLE_NS).state == "go"


def test_device_that_refused_the_version_is_replaced_at_once():
    (first,) = canaries(0.1)
    assert len(canaries(0.1, statuses={first: PeerStatus("refused", "no variant")}) - {first}) == 1


def test_other_devices_start_when_all_canaries_are_healthy():
    (first,) = canaries(0.1)
    healthy = {first: PeerStatus("active")}
    assert canaries(0.1, statuses=healthy) == set(NAMES)
    assert canaries(0.2, statuses=healthy) < set(NAMES)


def test_device_that_already_tries_the_version_counts_as_a_canary():
    (first,) = canaries(0.1)
    other = next(name for name in NAMES if name != first)
    assert canaries(0.1, statuses={other: PeerStatus("watched")}) == set()  # it has gone before


@pytest.mark.parametrize("state", ["failed", "rolled-back"])
def test_version_that_failed_on_one_device_is_held_by_all(state):
    statuses = waiting(*NAMES[2:]) | {"d1": PeerStatus(state, "sample: differs")}
    turn = rollout(fraction=1.0).decide(NAMES[1:], statuses, SETTLE_NS)
    assert turn == ("held", "failed on d1: sample: differs")
    # It need not be alive any more.
    assert rollout(fraction=1.0).decide(NAMES[2:], statuses, 99 * ROUND_NS).state == "held"


def test_failed_version_stays_held_when_the_failed_status_disappears():
    device = rollout(fraction=1.0)
    seen = waiting(*NAMES[1:])
    held = device.decide(NAMES[1:], seen | {"d1": PeerStatus("failed", "slow")}, SETTLE_NS)
    assert held.state == "held"
    assert device.decide(NAMES[1:], seen, SETTLE_NS) == held


def test_version_is_free_once_it_runs_where_it_had_failed():
    """That device only lacked a setting, since no other failure is tried again."""
    device = rollout(fraction=1.0)
    seen = waiting(*NAMES[1:])
    failed = seen | {"d1": PeerStatus("failed", "wrong shape")}
    assert device.decide(NAMES[1:], failed, SETTLE_NS).state == "held"
    assert device.decide(NAMES[1:], seen | {"d1": PeerStatus("active")}, SETTLE_NS).state == "go"


def test_silent_canary_is_replaced_in_the_next_round():
    (first,) = canaries(0.1)
    others = [name for name in NAMES if name != first]
    fallen = {first: PeerStatus("watched")}
    round_ns = ROUND_NS + round(WINDOW_S * S)
    device = rollout(others[0], 0.1)
    seen = waiting(*others[1:]) | fallen
    turn = device.decide(others[1:], seen, SETTLE_NS)
    assert (turn.state, turn.reason) == ("waiting", f"for canaries: {first}, round 1")
    turn = device.decide(others[1:], seen, SETTLE_NS + round_ns)
    assert device.round == 2
    assert first not in turn.reason


def test_canary_is_replaced_only_while_this_device_makes_inferences():
    """At night no other one could show more than it does."""
    (first,) = canaries(0.1)
    others = [name for name in NAMES if name != first]
    device = rollout(others[0], 0.1)
    seen = waiting(*others[1:]) | {first: PeerStatus("watched")}
    rounds = []
    for minutes, inferences in [(1, 5), (600, 5), (601, 6), (603, 7), (606, 7), (608, None)]:
        device.decide([first, *others[1:]], seen, minutes * ROUND_NS, inferences)
        rounds.append(device.round)
    assert rounds == [1, 1, 1, 2, 2, 3]


def test_version_is_held_while_several_of_its_canaries_are_silent():
    fallen = {f"d{number}": PeerStatus("watched") for number in range(1, 1 + FALLEN_MAX)}
    alive = NAMES[1 + FALLEN_MAX :]
    seen = waiting(*alive) | fallen
    turn = rollout(fraction=0.5).decide(alive, seen, SETTLE_NS)
    assert turn == ("held", "d1, d2, d3 were lost while they were trying this version")
    assert rollout(fraction=0.5).decide(NAMES[1:], seen, SETTLE_NS).state != "held"


def test_reason_lists_only_some_devices():
    statuses = {f"d{number}": PeerStatus("failed", "x") for number in range(1, 9)}
    assert rollout().decide([], statuses, 0).reason == "failed on d1, d2, d3 and 5 more: x"


# Fleets.

STEP_NS = 500_000_000
LATE_STEPS_MAX = 8
"""Up to four seconds until a status reaches another device."""


@dataclass
class Device:
    """One device of a simulated fleet, with its statuses over time."""

    name: str
    boots_at: int
    fate: str
    """Its behaviour: fine, silent (never tries), slow (to fetch), or dies (at `dies_at`)."""
    dies_at: int
    machine: CanarySelection | None = None
    words: list = field(default_factory=list)
    """(step, status), the newest last."""
    trying_until: int | None = None

    def say(self, step, state):
        if not self.words or self.words[-1][1] != state:
            self.words.append((step, state))

    def status_at(self, step):
        return next((state for at, state in reversed(self.words) if at <= step), None)

    def alive(self, step):
        return self.boots_at <= step and not (self.fate == "dies" and step >= self.dies_at)


class Town:
    """Devices on virtual time. Each status reaches each other device after another delay."""

    def __init__(self, devices, fraction, seed, *, bad):
        self.devices, self.fraction, self.bad = devices, fraction, bad
        self.random = Random(seed)
        self.late = {
            (one.name, other.name): self.random.randrange(LATE_STEPS_MAX)
            for one in devices
            for other in devices
        }
        self.tried = set()
        self.step = 0

    def run(self, steps):
        """Simulate every step after a change until all know of it, and then only some."""
        end, changed_at = self.step + steps, self.step
        while self.step < end:
            said = sum(len(device.words) for device in self.devices)
            for device in self.devices:
                if device.alive(self.step):
                    self.turn(device)
            if sum(len(device.words) for device in self.devices) > said:
                changed_at = self.step
            self.step += 1 if self.step < changed_at + LATE_STEPS_MAX else LATE_STEPS_MAX

    def turn(self, device):
        step = self.step
        if device.fate == "silent":
            return device.say(step, "waiting")
        if device.fate == "slow" and step < device.dies_at:
            return device.say(step, "missing")
        if device.machine is None:
            device.machine = rollout(device.name, self.fraction, now_ns=step * STEP_NS)
        if device.trying_until is not None:
            if step >= device.trying_until:
                device.say(step, "rolled-back" if self.bad else "active")
            return None
        turn = device.machine.decide(*self.view(device), step * STEP_NS)
        if turn.state == "go":
            self.tried.add(device.name)
            device.trying_until = step + round(WINDOW_S * S / STEP_NS)
            return device.say(step, "watched")
        return device.say(step, turn.state)

    def view(self, device):
        alive, statuses = [], {}
        for other in self.devices:
            seen = self.step - self.late[other.name, device.name]
            if other is device or (word := other.status_at(seen)) is None:
                continue
            statuses[other.name] = PeerStatus(word)
            if other.alive(seen):
                alive.append(other.name)
        return alive, statuses

    def running(self):
        return {
            each.name for each in self.devices if each.status_at(self.step) in {"watched", "active"}
        }


def fates(*, dying):
    return st.sampled_from(["fine"] * 5 + ["silent", "slow"] + ["dies"] * dying)


def towns(*, dying=1):
    device = st.tuples(st.integers(0, 40), fates(dying=dying), st.integers(0, 400))
    return st.lists(device, min_size=1, max_size=12)


def town(drawn, fraction, seed, *, bad):
    devices = [Device(f"d{number}", *each) for number, each in enumerate(drawn)]
    return Town(devices, fraction, seed, bad=bad)


FRACTIONS = st.sampled_from([0.01, 0.1, 0.25, 0.5, 1.0])
ROUND_STEPS = (ROUND_NS + round(WINDOW_S * S)) // STEP_NS


@pytest.mark.slow
@given(drawn=towns(), fraction=FRACTIONS, seed=st.integers(0, 99))
def test_good_version_reaches_every_working_device(drawn, fraction, seed):
    """Except if so many failed in the health window that the version may be the reason."""
    fleet = town(drawn, fraction, seed, bad=False)
    fleet.run(500 + ROUND_STEPS * (len(drawn) + 2))
    fallen = [
        each
        for each in fleet.devices
        if each.fate == "dies" and each.status_at(fleet.step) == "watched"
    ]
    able = {each.name for each in fleet.devices if each.fate in {"fine", "slow"}}
    if len(fallen) < FALLEN_MAX:
        assert able <= fleet.running()


@pytest.mark.long
@given(drawn=towns(dying=0), fraction=FRACTIONS, seed=st.integers(0, 99))
def test_bad_version_stays_on_its_canaries(drawn, fraction, seed):
    fleet = town(drawn, fraction, seed, bad=True)
    fleet.run(500 + ROUND_STEPS * (len(drawn) + 2))
    rounds = max([each.machine.round for each in fleet.devices if each.machine], default=1)
    # Views differ only while devices boot: a device that sees no others yet is its own canary.
    count = math.ceil(len(drawn) * fraction)
    early = sum(each.boots_at <= LATE_STEPS_MAX for each in fleet.devices)
    assert not fleet.running()
    if early == len(drawn):
        assert len(fleet.tried) <= rounds * max(count, 1)

"""The graph of all devices' links stays connected and within its limits, and links are not replaced needlessly."""

from random import Random

import pytest

from flockmq_broker.mesh.link.link_role import UNKNOWN, WIRED, WIRELESS
from flockmq_broker.server.links.topology import (
    AWAY_ON_CIRCLE_MAX,
    AWAY_REDIALLED_MAX,
    FULL_MAX,
    MENDS_MAX,
    RELEASE_MS,
    UNWANTED_MAX,
    Candidate,
    Topology,
)

S = 1_000_000_000
AWAY_S = 3
"""A device that has not answered for this long while it is dialled counts as unreachable."""
HEARD_S = 5


def link(a, b):
    return (a, b) if a < b else (b, a)


class TopologySimulation:
    """Simulates many devices in virtual seconds: which know and can reach each other, and their links."""

    def __init__(self, seed, kind, count, *, known=None, mends=False, **options):
        self.random = Random(seed)
        self.kind = kind
        self.options = options
        self.now_s = 0
        self.devices = {}
        self.knows = {}
        self.known = known
        self.mends = (
            mends  # else no device notices that it hears too little: only the circle connects them
        )
        self.dialled = {}
        self.failing = {}  # (from, to): since when dialling fails
        self.not_heard = {}  # (by, of): since when
        self.measured = {}  # by device: those whose round trip it has measured, as it sees them while all is well
        self.links = set()
        self.groups = {}
        self.place = {}
        for number in range(count):
            self.join(f"d{number:03}")

    def join(self, name, *, everybody=True):
        self.devices[name] = Topology(name, self.kind, self.random, **self.options)
        self.dialled[name] = frozenset()
        self.measured[name] = {}
        self.move(name, (self.random.random() * 50, self.random.random() * 50))
        self.knows[name] = set()
        if self.known is None and everybody:
            for other in self.devices:
                self.knows[other].add(name)
                self.knows[name].add(other)
        elif self.known is not None:
            self.knows[name] = set(self.known.get(name, ()))

    def move(self, name, place):
        self.place[name] = place
        for device, measured in self.measured.items():
            for other in measured if device == name else measured.keys() & {name}:
                measured[other] = None

    def die(self, name):
        """Remove a device without telling the others."""
        del self.devices[name], self.dialled[name]
        self.links = {link for link in self.links if name not in link}

    def rtt_ms(self, a, b):
        (x, y), (u, v) = self.place[a], self.place[b]
        return 1 + abs(x - u) + abs(y - v)

    def reach(self, a, b):
        return b in self.devices and self.groups.get(a, 0) == self.groups.get(b, 0)

    def cut(self, half):
        self.groups = dict.fromkeys(half, 1)
        self.links = {link for link in self.links if self.reach(*link)}

    def linked(self):
        """Return the neighbours of each device."""
        found = {device: set() for device in self.devices}
        for a, b in self.links:
            found[a].add(b)
            found[b].add(a)
        return found

    def part_of(self, name):
        part, new, linked = {name}, [name], self.linked()
        while new:
            more = linked[new.pop()] - part
            part |= more
            new += more
        return part

    def connected(self, among=None):
        return set(among or self.devices) <= self.part_of(next(iter(among or self.devices)))

    def hears(self, name, other, part):
        """Whether a device has heard of another one lately."""
        if other in part:
            self.not_heard.pop((name, other), None)
            return True
        return self.now_s - self.not_heard.setdefault((name, other), self.now_s) < HEARD_S

    def candidates(self, name, part):
        measured = self.measured[name]
        for other in sorted(self.knows[name] - {name}):
            pair = (name, other)
            away = pair in self.failing and self.now_s - self.failing[pair] >= AWAY_S
            if other not in measured and self.random.random() < 0.1:
                measured[other] = None
            on_mesh = not self.mends or self.hears(name, other, part)
            if other not in measured:
                yield Candidate(other, None, away, on_mesh)
                continue
            found = measured[other]
            if found is None:
                found = measured[other] = Candidate(other, self.rtt_ms(name, other))
            yield found if on_mesh and not away else found._replace(away=away, on_mesh=on_mesh)

    def step(self):
        """Simulate a second: all devices choose, in random order; dialled links come up after one to three seconds."""
        self.now_s += 1
        names = list(self.devices)
        self.random.shuffle(names)
        parts = {}
        for name in names:
            if name not in parts:
                parts |= dict.fromkeys(part := self.part_of(name), part)
        linked = self.linked()
        for name in names:
            found = list(self.candidates(name, parts[name]))
            chosen = self.devices[name].choose(found, linked[name], self.now_s * S)
            assert name not in chosen
            assert chosen <= self.knows[name]
            for other in self.dialled[name] - chosen:
                pair = link(name, other)
                if pair in self.links and name not in self.dialled.get(other, ()):
                    self.links.discard(pair)
                    linked[name].discard(other)
                    linked[other].discard(name)
                self.failing.pop((name, other), None)
            self.dialled[name] = chosen
        for name in names:
            for other in sorted(self.dialled[name]):  # the order of a set changes with each run
                pair = link(name, other)
                if pair in self.links:
                    self.failing.pop((name, other), None)
                elif not self.reach(name, other):
                    self.failing.setdefault((name, other), self.now_s)
                elif self.random.random() < 0.3:
                    self.links.add(pair)

    def run(self, seconds):
        for _ in range(seconds):
            self.step()

    def until_connected(self, seconds, among=None):
        for _ in range(seconds):
            if self.connected(among):
                return
            self.step()
        raise AssertionError(
            f"not connected after {seconds} s: {self.part_of(next(iter(self.devices)))}"
        )

    def degree(self, name):
        return sum(name in link for link in self.links)


KINDS = ["ring", "full", "nearest"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(4))
def test_graph_stays_connected_while_devices_join_and_round_trips_change(kind, seed):
    fleet = TopologySimulation(seed, kind, 2 + seed * 5)
    fleet.until_connected(20)
    for moment in range(100):
        before = fleet.part_of("d000")
        if fleet.random.random() < 0.2:
            for _ in range(fleet.random.randrange(1, 4)):
                fleet.join(f"d{fleet.random.randrange(100):03}-{moment}")
        for name in sorted(fleet.devices):
            if fleet.random.random() < 0.3:
                x, y = fleet.place[name]
                fleet.move(name, (x + fleet.random.gauss(0, 8), y + fleet.random.gauss(0, 8)))
        fleet.step()
        assert fleet.connected(before), f"second {moment}"
    fleet.until_connected(20)


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(4))
def test_remaining_devices_connect_after_many_have_died(kind, seed):
    fleet = TopologySimulation(seed, kind, 30)
    fleet.run(20)
    for _ in range(4):
        for name in fleet.random.sample(sorted(fleet.devices), len(fleet.devices) // 3):
            fleet.die(name)
        fleet.until_connected(60)
        fleet.run(40)
        assert fleet.connected()


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(4))
def test_halves_of_a_partitioned_fleet_stay_connected_and_join_later(kind, seed):
    fleet = TopologySimulation(seed, kind, 20)
    fleet.run(20)
    names = sorted(fleet.devices)
    half = fleet.random.sample(names, 10) if seed % 2 else names[:10]
    rest = [name for name in names if name not in half]
    fleet.cut(half)
    fleet.until_connected(40, half)
    fleet.until_connected(40, rest)
    fleet.run(60)
    assert fleet.connected(half)
    assert fleet.connected(rest)
    assert any(a in half and b in rest for a in half for b in fleet.dialled[a])
    fleet.cut([])
    fleet.until_connected(15)
    fleet.run(120)
    assert fleet.connected()


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(4))
def test_parts_join_when_no_device_knows_all_others(kind, seed):
    random = Random(seed)
    names = [f"d{number:03}" for number in range(20)]
    random.shuffle(names)
    known = {names[0]: []}
    for at, name in enumerate(names[1:], start=1):
        known[name] = random.sample(names[:at], min(at, random.randrange(1, 4)))
    fleet = TopologySimulation(seed, kind, 20, known=known, mends=True)
    fleet.run(120)  # the first near links may be closed, which disconnects the graph once
    fleet.until_connected(20)
    for _ in range(100):
        fleet.step()
        assert fleet.connected(), "the graph stays connected once it was"


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(4))
def test_two_fleets_join_through_one_known_device(kind, seed):
    random = Random(seed)
    names = [f"d{number:03}" for number in range(24)]
    random.shuffle(names)
    halves = names[:12], names[12:]
    known = {name: list(half) for half in halves for name in half}
    known[names[0]].append(names[-1])
    fleet = TopologySimulation(seed, kind, 24, known=known, mends=True)
    fleet.run(120)  # the first near links may be closed, which disconnects the graph once
    fleet.until_connected(20)
    for _ in range(100):
        fleet.step()
        assert fleet.connected(), "the graph stays connected once it was"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_two_distant_racks_form_one_graph(seed):
    fleet = TopologySimulation(seed, "nearest", 20, near=3, far=0)
    for number, name in enumerate(sorted(fleet.devices)):
        fleet.move(name, (10_000 * (number % 2), fleet.random.random()))
    fleet.until_connected(20)
    fleet.run(100)
    assert fleet.connected()


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.long)])
def test_degrees_stay_within_their_limits(seed):
    fleet = TopologySimulation(seed, "nearest", 40)
    for moment in range(150):
        fleet.step()
        for name, dialled in fleet.dialled.items():
            up = {other for other in dialled if link(name, other) in fleet.links}
            assert len(up) <= 6 + MENDS_MAX + UNWANTED_MAX + 1
            assert len(dialled) <= len(up) + 6 + AWAY_REDIALLED_MAX + AWAY_ON_CIRCLE_MAX
        if moment % 50 == 49:
            fleet.die(fleet.random.choice(sorted(fleet.devices)))
            for name in fleet.devices:
                fleet.move(name, (fleet.random.random() * 50, fleet.random.random() * 50))
    fleet.run(400)
    degrees = [fleet.degree(name) for name in fleet.devices]
    assert sum(degrees) / len(degrees) <= 12
    assert max(degrees) <= 30


def chosen(topology, names, links=(), now_s=0, **candidates):
    found = [candidates.get(name) or Candidate(name) for name in names]
    return topology.choose(found, links, now_s * S)


def test_static_dials_all_configured_devices():
    assert chosen(Topology("m", "static", Random(1)), "abz") == {"a", "b", "z"}


def test_ring_links_both_neighbours_on_the_circle():
    names = "abcdefg"
    assert chosen(Topology("d", "ring", Random(1)), names.replace("d", "")) == {"c", "e"}
    assert chosen(Topology("g", "ring", Random(1)), names.replace("g", "")) == {"f", "a"}
    assert chosen(Topology("a", "ring", Random(1)), ["b"]) == {"b"}
    assert chosen(Topology("a", "ring", Random(1)), []) == set()


def test_full_links_all_devices_up_to_its_limit():
    names = [f"d{number:03}" for number in range(100)]
    assert len(chosen(Topology("a", "full", Random(1)), names[:30])) == 30
    assert chosen(Topology("d050x", "full", Random(1)), names) == set(names[51 : 51 + FULL_MAX])


def test_silent_device_is_still_dialled_beside_the_next_one():
    gone = {name: Candidate(name, away=True) for name in "bcdef"}
    ring = Topology("a", "ring", Random(1))
    assert chosen(ring, "bcdefgz", **gone) == {"b", "c", "d", "g", "z"}


def near(names, rtts):
    return {name: Candidate(name, rtt_ms) for name, rtt_ms in zip(names, rtts, strict=True)}


def test_nearest_links_the_nearest_and_the_next_one_on_the_circle():
    topology = Topology("a", "nearest", Random(1), near=2, far=0)
    assert chosen(topology, "bcdef", **near("bcdef", [9, 8, 1, 7, 2])) == {"b", "d", "f"}


def test_far_links_are_chosen_once():
    names = [f"d{number:03}" for number in range(40)]
    topology = Topology("a", "nearest", Random(1), near=0, far=2)
    first = chosen(topology, names)
    assert len(first) == 3
    assert all(chosen(topology, names, first, now_s) == first for now_s in range(1, 100))


def test_link_without_a_measured_round_trip_is_kept():
    topology = Topology("a", "nearest", Random(1), near=2, far=0)
    first = chosen(topology, "bcdefg")
    others = {name: Candidate(name, 1.0) for name in "cdefg" if name not in first}
    assert chosen(topology, "bcdefg", "", 1, **others) == first


def test_slightly_nearer_device_replaces_no_link():
    topology = Topology("a", "nearest", Random(1), near=1, far=0)
    assert chosen(topology, "bcd", **near("bcd", [50, 10, 20])) == {"b", "c"}
    assert chosen(topology, "bcd", "bc", **near("bcd", [50, 10, 9])) == {"b", "c"}
    assert chosen(topology, "bcd", "bc", **near("bcd", [50, 1.2, 0.3])) == {"b", "c"}
    assert chosen(topology, "bcd", "bc", **near("bcd", [50, 10, 5])) == {"b", "c", "d"}


def test_unwanted_link_is_closed_after_the_new_ones_are_up():
    topology = Topology("a", "nearest", Random(1), near=1, far=0)
    release_s = RELEASE_MS // 1000
    first = near("bcd", [50, 10, 90])
    later = near("bcd", [50, 10, 1])
    assert chosen(topology, "bcd", "", 0, **first) == {"b", "c"}
    assert chosen(topology, "bcd", "bc", 1, **later) == {"b", "c", "d"}
    assert chosen(topology, "bcd", "bc", 1 + 10 * release_s, **later) == {"b", "c", "d"}
    assert chosen(topology, "bcd", "bcd", 2, **later) == {"b", "c", "d"}
    assert chosen(topology, "bcd", "bcd", 1 + release_s, **later) == {"b", "d"}


def test_unwanted_link_stays_while_it_is_late():
    topology, release_s = Topology("a", "nearest", Random(1), near=1, far=0), RELEASE_MS // 1000
    later = near("bcd", [50, 10, 1])
    late = later | {"c": later["c"]._replace(is_late=True)}
    chosen(topology, "bcd", "", 0, **near("bcd", [50, 10, 90]))
    chosen(topology, "bcd", "bcd", 1, **later)
    assert chosen(topology, "bcd", "bcd", 2 * release_s, **late) == {"b", "c", "d"}
    assert chosen(topology, "bcd", "bcd", 2 * release_s, **later) == {"b", "d"}


def test_number_of_dialled_unreachable_devices_is_limited():
    names = [f"d{number:03}" for number in range(40)]
    topology = Topology("a", "nearest", Random(1), near=16, far=8)
    before = chosen(topology, names)
    gone = {name: Candidate(name, away=True) for name in before}
    after = chosen(topology, names, **gone)
    assert len(after & before) <= AWAY_REDIALLED_MAX + AWAY_ON_CIRCLE_MAX
    assert len(after & before) >= AWAY_REDIALLED_MAX


def test_device_without_heartbeats_is_dialled_and_its_link_kept():
    topology = Topology("a", "nearest", Random(1), near=0, far=0)
    silent = {"m": Candidate("m", on_mesh=False)}
    assert chosen(topology, "bmz", **silent) == {"b", "m"}
    assert chosen(topology, "bmz", "bm", 1) == {"b", "m"}
    assert chosen(topology, "bmz", "bm", 1000) == {"b", "m"}
    assert chosen(topology, "bz", "b", 1001) == {"b"}


def dialled_as(medium, candidates, kind="nearest"):
    topology = Topology("m", kind, Random(1))
    topology.medium = medium
    return topology.choose(candidates, (), 0)


CAMERAS = [Candidate(f"c{number}", 9 - number, medium=WIRED) for number in range(5)]
ROBOTS = [Candidate(f"r{number}", 1, medium=WIRELESS) for number in range(5)]


@pytest.mark.parametrize("kind", ["ring", "nearest"])
def test_leaf_dials_the_two_nearest_wired_devices_and_no_wired_one_dials_it(kind):
    assert dialled_as(WIRELESS, CAMERAS + ROBOTS, kind=kind) == {"c3", "c4"}
    assert dialled_as(WIRED, CAMERAS + ROBOTS, kind=kind) <= {each.name for each in CAMERAS}


@pytest.mark.parametrize(
    "others",
    [
        [],
        CAMERAS[:1],
        [each._replace(medium=UNKNOWN) for each in CAMERAS],
        [each._replace(rtt_ms=200) for each in CAMERAS],
        [CAMERAS[0]._replace(away=True), *CAMERAS[1:]],
    ],
)
def test_wireless_device_that_cannot_count_on_two_wired_ones_dials_like_any_other(others):
    assert dialled_as(WIRELESS, ROBOTS + others, "ring") >= dialled_as(
        UNKNOWN, ROBOTS + others, "ring"
    )


@pytest.mark.parametrize("medium", [WIRED, WIRELESS])
def test_wireless_device_that_is_not_heard_gets_a_repair_link(medium):
    assert "r0" in dialled_as(medium, [*CAMERAS, ROBOTS[0]._replace(on_mesh=False)])


def test_leaf_keeps_its_links_when_round_trips_vary():
    topology = Topology("m", "nearest", Random(1))
    topology.medium = WIRELESS
    links = topology.choose(CAMERAS, (), 0)
    slower = [each._replace(rtt_ms=10) if each.name in links else each for each in CAMERAS]
    assert topology.choose(slower, links, S) == links


@pytest.mark.parametrize("is_spare", [False, True])
def test_repair_link_is_given_up_if_it_has_become_a_spare(is_spare):
    topology = Topology("m", "ring", Random(1))
    topology.medium = WIRED
    links = topology.choose([*CAMERAS, ROBOTS[0]._replace(on_mesh=False)], (), 0)
    known = [*CAMERAS, ROBOTS[0]._replace(is_spare=is_spare)]
    topology.choose(known, links, 0)
    assert ("r0" in topology.choose(known, links, RELEASE_MS * S // 1_000)) is not is_spare

"""Joins of the replicated types are commutative, associative, idempotent, and correct."""

from collections import Counter
from itertools import pairwise, permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from flockmq_agent.world.crdt.counters import GCounter, PnCounter
from flockmq_agent.world.crdt.maps import SPARE_ITEMS, JoinMap, NewestMap
from flockmq_agent.world.crdt.orset import OrSet
from flockmq_agent.world.crdt.registers import Register
from tests.broker.mesh.hostile_neighbour import containers

REPLICAS = st.sampled_from(["a:1", "a:2", "b:1", "c:1"])
NUMBERS = st.integers(0, 5)

g_counters = st.dictionaries(REPLICAS, NUMBERS).map(GCounter)
pn_counters = st.builds(PnCounter, g_counters, g_counters)
versions = st.tuples(st.integers(0, 2), st.integers(0, 3), st.sampled_from("ab"))
registers = st.builds(
    lambda version, payload: Register(version, payload, payload or None),
    versions,
    st.sampled_from([b"", b"x", b"y"]),
)


@st.composite
def or_sets(draw):
    context = draw(st.dictionaries(REPLICAS, st.integers(1, 4)))
    dots = [(replica, n) for replica, last in context.items() for n in range(1, last + 1)]
    elements = {}
    for dot in dots:
        # A dot is one addition, so it keeps the same single element in every set.
        if draw(st.booleans()):
            elements.setdefault("xyz"[(dot[1] + len(dot[0]) + ord(dot[0][0])) % 3], set()).add(dot)
    return OrSet({name: frozenset(kept) for name, kept in elements.items()}, context)


TYPES = {
    "g_counter": g_counters,
    "pn_counter": pn_counters,
    "register": registers,
    "or_set": or_sets(),
}


@pytest.mark.slow_cases
@pytest.mark.parametrize("values", TYPES.values(), ids=TYPES)
@given(st.data())
def test_join_laws(values, data):
    a, b, c = (data.draw(values) for _ in range(3))
    assert a.join(a) == a
    assert a.join(b) == b.join(a)
    assert a.join(b).join(c) == a.join(b.join(c))
    assert a.join(b).canonical() == b.join(a).canonical()
    assert (a == b) <= (a.canonical() == b.canonical())


@pytest.mark.slow_cases
@pytest.mark.parametrize("name", ["g_counter", "pn_counter", "or_set"])
@given(st.data())
def test_covers_tells_whether_a_join_changes_anything(name, data):
    a, b = data.draw(TYPES[name]), data.draw(TYPES[name])
    assert a.covers(b) is (a.join(b) == a)
    assert a.join(b).covers(a)
    assert (a.canonical() == b.canonical()) is (a == b)


@pytest.mark.slow
@given(st.lists(registers, min_size=1), st.randoms(use_true_random=False))
def test_register_keeps_the_newest_value(values, random):
    shuffled = random.sample(values, len(values))
    joined = shuffled[0]
    for value in shuffled[1:]:
        joined = joined.join(value)
    assert joined == max(values, key=version_of)


def version_of(register):
    return (*register.version, register.payload)


def test_registers_are_ordered_by_rank_then_clock_then_origin():
    ordered = [(0, 9, "z"), (1, 0, "a"), (1, 0, "b"), (1, 1, "a")]
    values = [Register(version, b"x", 1) for version in ordered]
    assert all(newer.is_newer_than(older) for older, newer in pairwise(values))
    assert not values[0].is_newer_than(values[0])


def test_g_counter_does_not_count_down():
    with pytest.raises(ValueError, match="use a PN-counter"):
        GCounter().increment("a:1", -1)


def test_pn_counter_lists_its_replicas():
    counter = PnCounter().add("b:1", 3).add("a:1", -2).add("b:1", -1)
    assert list(counter.replicas()) == [("a:1", (0, 2)), ("b:1", (3, 1))]
    assert PnCounter.of(dict(counter.replicas())).value == counter.value == 0


def test_counter_covers_another_only_if_it_has_all_its_replicas_in_both_directions():
    up, down = PnCounter().add("a:1", 2), PnCounter().add("a:1", -1)
    assert up.join(down).covers(up) and not up.covers(down) and not down.covers(up)
    assert not GCounter().covers(GCounter({"a:1": 0}))
    assert list(up.replicas()) == [("a:1", (2, 0))]


def test_additions_of_a_replica_are_numbered_from_1_without_gaps():
    added = OrSet().add("a:1", "x").add("a:1", "y")
    assert added == OrSet({"x": {("a:1", 1)}, "y": {("a:1", 2)}}, {"a:1": 2})


def test_concurrent_add_wins_over_remove():
    both = OrSet().add("a:1", "x")
    removed = both.remove("x")
    added = both.add("b:1", "x")
    assert removed.join(both).value == frozenset()
    assert removed.join(added).value == {"x"}
    assert removed.join(added).remove("x").join(added).join(both).value == frozenset()


class CountersEqualTheirHistory(RuleBasedStateMachine):
    """Replicas count and are joined in any order; the value is the sum of all counts that were received."""

    replicas = ("a:1", "b:1", "c:1")

    def __init__(self):
        super().__init__()
        self.states = dict.fromkeys(self.replicas, PnCounter())
        self.heard = {name: Counter() for name in self.replicas}
        self.events = []

    @rule(name=st.sampled_from(replicas), by=st.integers(-3, 3))
    def count(self, name, by):
        self.states[name] = self.states[name].add(name, by)
        self.heard[name][len(self.events)] = 1
        self.events.append(by)

    @rule(there=st.sampled_from(replicas), here=st.sampled_from(replicas))
    def join(self, there, here):
        self.states[here] = self.states[here].join(self.states[there])
        self.heard[here] |= self.heard[there]

    @invariant()
    def values_agree(self):
        for name, state in self.states.items():
            assert state.value == sum(self.events[event] for event in self.heard[name])


class SetsEqualTheirHistory(RuleBasedStateMachine):
    """An element is in the set exactly if an addition was received that no received removal had seen."""

    replicas = ("a:1", "b:1", "c:1")
    names = st.sampled_from(replicas)
    elements = st.sampled_from("xyz")

    def __init__(self):
        super().__init__()
        self.states = dict.fromkeys(self.replicas, OrSet())
        self.additions = {name: set() for name in self.replicas}
        self.removals = {name: set() for name in self.replicas}
        self.number = 0

    @rule(name=names, element=elements)
    def add(self, name, element):
        self.number += 1
        # An addition replaces those that it has seen.
        self._see_removed(name, element)
        self.states[name] = self.states[name].add(name, element)
        self.additions[name].add((element, self.number))

    @rule(name=names, element=elements)
    def remove(self, name, element):
        self._see_removed(name, element)
        self.states[name] = self.states[name].remove(element)

    def _see_removed(self, name, element):
        self.removals[name] |= {event for event in self.additions[name] if event[0] == element}

    @rule(there=names, here=names)
    def join(self, there, here):
        self.states[here] = self.states[here].join(self.states[there])
        self.additions[here] |= self.additions[there]
        self.removals[here] |= self.removals[there]

    @invariant()
    def values_agree(self):
        for name, state in self.states.items():
            kept = self.additions[name] - self.removals[name]
            assert state.value == {element for element, _ in kept}


class JoinMapEqualsAPlainJoin(RuleBasedStateMachine):
    """A writer's replica may grow, shrink or disappear; the result is always the join of the current replicas."""

    writers = st.sampled_from("abc")

    def __init__(self):
        super().__init__()
        self.map = JoinMap()
        self.plain = {}

    @rule(writer=writers, replica=st.none() | g_counters)
    def put(self, writer, replica):
        self.map.put("key", writer, replica)
        self.plain.pop(writer, None)
        if replica is not None:
            self.plain[writer] = replica

    @rule(writer=writers, by=NUMBERS)
    def grow(self, writer, by):
        self.put(writer, self.plain.get(writer, GCounter()).increment(f"{writer}:1", by))

    @invariant()
    def values_agree(self):
        joined = GCounter()
        for replica in self.plain.values():
            joined = joined.join(replica)
        assert self.map.get("key") == (joined if self.plain else None)
        assert self.map.get("other") is None


TestCounters = CountersEqualTheirHistory.TestCase
TestSets = SetsEqualTheirHistory.TestCase
TestJoinMap = JoinMapEqualsAPlainJoin.TestCase


def _map_of(puts, entries_max):
    entries = NewestMap(entries_max)
    for key, register, weight in puts:
        entries.put(key, register, weight)
        for _ in entries.pop_excess():
            pass
    return entries


def _contents(entries):
    return [(key, entry.register, entry.weight) for key, entry in entries.items()]


@st.composite
def histories(draw):
    """Return writes to five keys, each with its own weight."""
    weights = st.tuples(st.integers(0, 6), st.just(0), st.just(""))
    return draw(st.lists(st.tuples(st.sampled_from("vwxyz"), registers, weights), max_size=12))


@pytest.mark.slow
@given(histories(), st.integers(1, 5), st.randoms(use_true_random=False))
def test_bounded_map_does_not_depend_on_order_or_repetition(puts, entries_max, random):
    # Equal registers of one key must have equal weights.
    fixed = {}
    puts = [(key, reg, fixed.setdefault((key, reg), weight)) for key, reg, weight in puts]
    shuffled = random.sample(puts, len(puts)) + random.sample(puts, min(len(puts), 3))
    straight, other = _map_of(puts, entries_max), _map_of(shuffled, entries_max)
    assert len(straight) <= entries_max
    heaviest = sorted({(max(w for k, _, w in puts if k == key), key) for key, _, _ in puts})
    kept = [key for key, _ in straight.items()]
    assert kept == sorted(key for _, key in heaviest[-entries_max:])
    assert kept == [key for key, _ in other.items()]


@pytest.mark.slow
@given(histories(), st.integers(1, 5), st.randoms(use_true_random=False))
def test_values_agree_if_weights_grow(puts, entries_max, random):
    puts = [(key, register, version_of(register)) for key, register, _ in puts]
    shuffled = random.sample(puts, len(puts)) + random.sample(puts, min(len(puts), 3))
    straight, other = _map_of(puts, entries_max), _map_of(shuffled, entries_max)
    assert _contents(straight) == _contents(other)
    half = len(puts) // 2
    left, right = _map_of(puts[:half], entries_max), _map_of(puts[half:], entries_max)
    assert _contents(_map_of(_contents(left) + _contents(right), entries_max)) == _contents(
        straight
    )


def test_full_map_keeps_the_heaviest_keys_in_every_order():
    """The quick case of the two tests above. Of equal versions, the greater payload wins."""
    writes = [("x", 1, b"old"), ("x", 4, b"a"), ("x", 4, b"b"), ("y", 2, b"y"), ("z", 3, b"z")]
    puts = [(key, Register((0, at, ""), data, 1), (at, 0, "")) for key, at, data in writes]
    for order in permutations(puts):
        assert _contents(_map_of(order, 2)) == [puts[2], puts[4]]


def test_removed_keys_neither_pile_up_nor_disturb_the_order_of_eviction():
    entries, register = NewestMap(10), Register((1, 1, "a"), b"x", 1)
    for key, first in (("x", 9), ("y", 8), ("z", 7)):
        entries.put(key, register, (first, 0, ""))
    for number in range(2 * SPARE_ITEMS):
        entries.put(str(number), register, (0, 0, ""))
        entries.remove([str(number)])
    assert len(entries._by_weight) < SPARE_ITEMS + 10
    assert list(entries.pop_until(10)) == ["z", "y", "x"]


@pytest.mark.parametrize("writers", range(1, 8))
def test_join_map_joins_all_other_writers_when_one_leaves(writers):
    joined = JoinMap()
    for number in range(writers + 1):
        joined.put("key", str(number), GCounter({str(number): 2**number}))
    joined.put("key", str(writers), None)
    assert joined.get("key").value == 2**writers - 1


def test_pop_until_respects_raised_weights():
    register = Register((1, 1, "a"), b"x", 1)
    older = Register((0, 1, "a"), b"x", 1)
    entries = NewestMap(10)
    for key, first in (("x", 5), ("y", 3), ("z", 9)):
        assert entries.put(key, register, (first, 0, ""))
    assert not entries.put("y", older, (7, 0, ""))  # stale, yet it is to be remembered longer
    assert entries.get("y") is register
    assert list(entries.pop_until(4)) == []
    assert list(entries.pop_until(7)) == ["x", "y"]
    assert "z" in entries
    assert list(entries.pop_until(100)) == ["z"]
    assert len(entries) == 0


def test_key_without_replicas_takes_no_memory():
    joined = JoinMap()
    joined.put("key", "a", None)
    assert sorted(containers(joined)) == sorted(containers(JoinMap()))

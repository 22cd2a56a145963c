"""A device's contribution to a counter survives a message that has forgotten its earlier starts."""

from itertools import permutations

import pytest

from flockmq_agent.contract.messages import Count, SupersededCount
from flockmq_agent.world.crdt.contributions import Contribution
from flockmq_agent.world.kinds.counters import contribution_of, to_count
from flockmq_agent.world.reducer import World
from flockmq_agent.world.state import store
from flockmq_broker.topics import topic_names
from tests.agent.world.world_inputs import SITE, clock, count, deletion, delivered, status

KEY = "j-2", "passed"


def counted(at, sums):
    """Return the message of a start that knows no earlier one."""
    message = to_count(Contribution(starts={clock(at): sums}), clock(at), 1)
    return delivered("j-2", clock(at, 1), count("j-2", {}).topic, message)


def superseded(at, sums):
    topic = topic_names.superseded_count_topic(
        site=SITE, device="j-2", name="passed", contribution="a"
    )
    message = SupersededCount(replicas={"1": sums}, starts={clock(at): sums})
    return delivered("j-3", clock(at, 2), topic, message)


def world_of(*messages):
    world = World(SITE, "j-1")
    world.apply_batch(messages, 1)
    return world


@pytest.mark.parametrize("earlier", [counted(1, (7, 2)), superseded(1, (7, 2))])
def test_counts_of_several_starts_add_up_in_any_order(earlier):
    for order in permutations([earlier, counted(2, (1, 0)), count("j-3", {"1": (10, 0)})]):
        world = world_of(*order)
        assert (world.snapshot().counts, world.counts.contribution(KEY).sums) == (
            {"passed": 16},
            (8, 2),
        )
        assert list(world.counts.unsettled) == [KEY]


def test_contribution_needs_repair_until_its_newest_message_alone_is_whole():
    world = world_of(counted(1, (7, 2)))
    unsettled, kept = world.counts.unsettled, superseded(1, (7, 2))
    assert not unsettled
    world.apply(counted(2, (1, 0)), 1)
    assert not unsettled[KEY].is_retained
    world.apply(kept, 1)
    assert unsettled[KEY].is_retained
    whole = to_count(world.counts.contribution(KEY), clock(2), 2)
    world.apply(delivered("j-2", clock(3), count("j-2", {}).topic, whole), 1)
    assert KEY in unsettled, "the superseded contribution is still to be deleted"
    world.apply(deletion(kept, at=4), 1)
    assert (unsettled, world.snapshot().counts) == ({}, {"passed": 6})


def test_deletion_ends_all_earlier_starts_even_if_they_arrive_later():
    old, new = counted(1, (7, 0)), counted(3, (1, 0))
    world = world_of(old, deletion(old, at=2), new, old)
    assert world.counts.contribution(KEY).sums == (1, 0)
    assert world_of(old, deletion(old, at=2), superseded(1, (7, 0))).snapshot().counts == {}


def test_evicted_contribution_is_whole_when_it_returns(monkeypatch):
    monkeypatch.setattr(store, "RETAINED_REGISTERS_MAX", 1)
    world = world_of(counted(1, (7, 0)), status())
    assert (world.snapshot().counts, world.counts.contribution(KEY)) == ({}, Contribution())
    assert not world.counts._versions, "no trace of it takes memory"


def test_counters_of_a_device_leave_out_deleted_ones_and_those_of_others():
    deleted = deletion(count("j-2", {}, name="old"), at=1)
    world = world_of(counted(1, (1, 0)), deleted, *(count("j-3", {}, name=each) for each in "ab"))
    assert [len(world.counts.written_by(each)) for each in ("j-2", "j-3", "j-4")] == [1, 2, 0]


@pytest.mark.parametrize(
    ("contribution", "replicas"),
    [
        (Contribution(starts={9: (1, 2)}), {"5": (1, 2)}),
        (Contribution(3, (4, 0), {8: (1, 0)}), {"4": (5, 0), "5": (0, 0)}),
        (Contribution(3, (4, 3), {8: (1, 1), 9: (2, 2)}), {"4": (5, 4), "5": (2, 2)}),
        (Contribution(3, (0, 1)), {"4": (0, 1), "5": (0, 0)}),
    ],
)
def test_message_of_a_contribution_has_its_sums_in_the_form_of_earlier_releases(
    contribution, replicas
):
    message = to_count(contribution, start=9, incarnation=5)
    assert (message.replicas, contribution_of(message, 99)) == (replicas, contribution)


@pytest.mark.parametrize("starts", [{}, {8: (6, 0)}, {8: (0, 3)}])
def test_message_without_fitting_starts_covers_all_up_to_its_clock(starts):
    assert contribution_of(Count(replicas={"1": (5, 2)}, starts=starts), 99) == Contribution(
        99, (5, 2)
    )

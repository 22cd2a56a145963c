"""The world depends on the set of messages, not on their order or number."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from flockmq_agent.contract.messages import decode, encode
from flockmq_agent.world.crdt.orset import OrSet
from flockmq_agent.world.kinds.sets import task_set_of
from flockmq_agent.world.reducer import World
from flockmq_agent.world.state import store
from flockmq_broker.topics import contract, topic_names
from tests.agent.world.world_inputs import (
    SITE,
    at_ns,
    clock,
    count,
    heartbeat,
    model,
    obstacle,
    reading,
    status,
    tasks,
)

# Any messages of a fleet: each device writes its own topics, with versions and clocks in any relation.
CLOCKS = st.integers(0, 6)
DEVICES = st.sampled_from(["j-1", "j-2", "j-3"])
STATES = st.sampled_from(["present", "gone"])


@st.composite
def inputs(draw):
    device, at = draw(DEVICES), draw(CLOCKS)
    number = draw(st.integers(1, 3))
    kind = draw(st.sampled_from(["obstacle", "status", "model", "count", "task", "bad", "fresh"]))
    if kind == "obstacle":
        made = obstacle(
            device,
            f"o-{draw(st.integers(1, 2))}",
            number,
            clock(at),
            draw(STATES),
            ttl_ms=draw(st.integers(1, 3)),
        )
    elif kind == "status":
        made = status(device, draw(st.sampled_from(["up", "down", "lost"])), number, 0, at)
    elif kind == "model":
        made = model(number, at, origin=device)
    elif kind == "count":
        made = count(device, {"1": (number, draw(st.integers(0, 3)))}, at)
    elif kind == "task":
        replica = f"{device}:1"
        context = {replica: number, "j-9:1": number}
        dots = draw(st.sets(st.sampled_from(sorted(context))))
        elements = {name: frozenset([(name, number)]) for name in dots}
        made = tasks(device, OrSet(elements, context), at)
    elif kind == "fresh":
        made = draw(st.sampled_from([reading(device, at), heartbeat(device, number, at)]))
    else:
        made = replace(status(device, at=at), payload=b"{")
    deleted = made.retained and draw(st.booleans()) and draw(st.booleans())
    return replace(made, payload=b"") if deleted else made


def _public(subject):
    snapshot = subject.snapshot()
    parts = ("status", "obstacles", "models", "counts", "sets")
    return [dict(getattr(snapshot, part)) for part in parts]


@pytest.mark.slow
@given(st.lists(inputs(), max_size=25), st.randoms(use_true_random=False), CLOCKS)
def test_any_order_and_repetition_gives_the_same_world(messages, random, at):
    repeated = random.sample(messages, min(len(messages), 5))
    shuffled = random.sample([*messages, *repeated], len(messages) + len(repeated))
    one, other = World(SITE, "j-1"), World(SITE, "j-2")
    one.apply_batch(messages, 1)
    for now_ns, message in enumerate(shuffled):
        other.apply(message, now_ns)
    assert _public(one) == _public(other)
    assert one.digest(clock(at)) == other.digest(clock(at))
    for each in (one, other):
        each.expire_until(at_ns(clock(at)))
    assert _public(one) == _public(other)
    assert one.digest(clock(at)) == other.digest(clock(at))


@pytest.mark.slow
@given(st.lists(inputs(), max_size=25), st.randoms(use_true_random=False))
def test_any_order_gives_the_same_full_world(messages, random):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(store, "RETAINED_REGISTERS_MAX", 3)
        one, other = World(SITE, "j-1"), World(SITE, "j-2")
        one.apply_batch(messages, 1)
        other.apply_batch(random.sample(messages, len(messages)), 1)
    assert one.statistics().kept_topics <= 3
    # Obstacles are limited too, but by expiry, which only depends on the order if versions are wrong.
    assert _public(one) == _public(other)
    assert one.digest(clock()) == other.digest(clock())


@pytest.mark.slow
@given(st.lists(inputs(), max_size=25))
def test_world_equals_a_naive_model(messages):
    subject = World(SITE, "j-1")
    subject.apply_batch(messages, 1)
    newest = {}
    for message in messages:
        order = (message.rank, message.clock, message.origin)
        if message.payload == b"{" or not message.retained:
            continue
        known = newest.get(message.topic)
        if known is None or (order, message.payload) > known:
            newest[message.topic] = (order, message.payload)
    values = {topic: payload for topic, (_, payload) in newest.items() if payload}
    snapshot = subject.snapshot()
    assert {topic_names.status_topic(site=SITE, device=device) for device in snapshot.status} == {
        topic for topic in values if contract.classify(topic).name == "status"
    }
    for device, message in snapshot.status.items():
        assert encode(message) == values[topic_names.status_topic(site=SITE, device=device)]
    counts = [msgspec.json.decode(p) for t, p in values.items() if "/count/" in t]
    total = sum(up - down for one in counts for up, down in one["replicas"].values())
    assert snapshot.counts == ({"passed": total} if counts else {})
    joined = OrSet()
    for topic, payload in values.items():
        if "/task/" in topic:
            joined = joined.join(task_set_of(decode("task", payload)))
    assert snapshot.sets.get("patrol", frozenset()) == joined.value


@given(
    st.lists(st.tuples(st.integers(1, 3), STATES), min_size=1, max_size=8),
    st.lists(st.integers(0, 40), max_size=8),
    st.randoms(use_true_random=False),
)
def test_late_repair_does_not_restore_removed_obstacles(history, times, random):
    """One observer with correct versions and one ttl; messages arrive late and repeatedly between expiries."""
    events = [
        obstacle(name=f"o-{name}", version=step, at=clock(step), state=state, ttl_ms=20)
        for step, (name, state) in enumerate(history)
    ]
    late, prompt = World(SITE, "j-1"), World(SITE, "j-2")
    prompt.apply_batch(events, 1)
    arrivals = random.sample(events, len(events)) + random.sample(events, len(events))
    for index, event in enumerate(arrivals):
        late.apply(event, 1)
        if index < len(times):
            late.expire_until(clock(min(times[: index + 1])))
    end = clock(max([0, *times]))
    late.expire_until(end)
    prompt.expire_until(end)
    assert set(late.snapshot().obstacles) <= set(prompt.snapshot().obstacles)
    late.apply_batch(events, 1)
    assert late.digest(end) == prompt.digest(end)

"""Gateways on virtual time, under faults."""

import itertools
from functools import partial
from random import Random

import pytest

from flockmq.features.sites.gateway.exporter import INTEREST_LIFETIME_MS
from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq.features.sites.messages import SubscriptionInterest, decode_summary
from flockmq_broker.topics.topic_names import topic_matcher
from sim.sites import Backbone, Clock, SimulatedGateway, Site

FILTER = "flock/v1/north/status/#"
COUNTS = "flock/v1/north/count/#"
LIMITS_MS = {"stop": 1_000, "kill": 5_000, "cut_off": 10_000, "replace": 10_000}
"""How long those who asked may have an outdated state, by fault."""


def sites(seed):
    """Two sites with two gateways each, and a device in the south that wants to know the north."""
    clock = Clock(Random(seed))
    broker = Backbone(clock)
    north, south = Site(clock, "north"), Site(clock, "south")
    for site in (north, south):
        for name in ("a", "b"):
            SimulatedGateway(site, f"{site.name}-{name}", broker)
    for number in range(5):
        north.write(f"flock/v1/north/status/n-{number}", b"up")
    south.interests["s-3"] = SubscriptionInterest((FILTER,), "1")
    return clock, broker, north, south


def active(site):
    return next(member for member in site.members.values() if member.gateway.is_exchanging)


def knows(south, north):
    """Whether the south has exactly the north's state."""
    return lambda: south.received.get("s-3", {}) == north.state


@pytest.mark.slow_cases
@pytest.mark.parametrize("seed", range(100))
@pytest.mark.parametrize("fault", LIMITS_MS)
def test_asking_site_has_the_right_state_again_soon_after_a_fault(seed, fault):
    clock, broker, north, south = sites(seed)
    assert clock.run_until(knows(south, north), 10_000) is not None
    clock.run(clock.random.randrange(200_000))
    if fault == "replace":
        broker.replace()
    else:
        getattr(active(clock.random.choice([north, south])), fault)()
    for number in range(3):
        topic = f"flock/v1/north/status/n-{number}"
        clock.after(clock.random.uniform(0, 500), lambda name=topic: north.write(name, b"lost"))
    clock.run(500)
    took_ms = clock.run_until(knows(south, north), LIMITS_MS[fault] - 500)
    assert took_ms is not None
    assert len([m for m in north.members.values() if m.is_alive and m.gateway.is_exchanging]) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(100))
def test_both_parts_of_a_split_site_get_what_they_want(seed):
    clock, broker, north, south = sites(seed)
    south.interests["s-4"] = SubscriptionInterest((COUNTS,), "1")
    versions = itertools.count()

    def right_after_changes(limit_ms):
        """Whether both devices soon have what they want, after all of it has changed."""
        for number in range(5):
            for rest in (f"status/n-{number}", f"count/n-{number}/cars"):
                topic, payload = f"flock/v1/north/{rest}", b"%d" % next(versions)
                clock.after(clock.random.uniform(0, 500), partial(north.write, topic, payload))
        clock.run(520)
        return clock.run_until(lambda: has("s-3", FILTER) and has("s-4", COUNTS), limit_ms - 520)

    def has(device, topic_filter):
        return south.received.get(device, {}) == {
            topic: payload
            for topic, payload in north.state.items()
            if topic_matcher(topic_filter)(topic)
        }

    assert right_after_changes(10_000) is not None
    clock.run(clock.random.randrange(20_000))
    part = south.split(clock.random.choice(["south-a", "south-b"]), "s-4")
    assert right_after_changes(LIMITS_MS["kill"]) is not None
    clock.run(clock.random.randrange(210_000))  # wishes are repeated after 200 s
    assert right_after_changes(LIMITS_MS["stop"]) is not None
    south.join(part)
    assert right_after_changes(LIMITS_MS["kill"]) is not None
    clock.run(2_000)  # until the one with the larger id has heard the other one
    interests = [topic for topic in broker.retained if "/wanted-by/" in topic]
    assert interests == ["flock/v1/north/wanted-by/south/south-a"]


@pytest.mark.parametrize("seed", range(20))
def test_others_know_the_right_state_soon_after_a_split(seed):
    """Meanwhile each part has told them old values of the other one."""
    clock, _, north, south = sites(seed)
    assert clock.run_until(knows(south, north), 10_000) is not None
    part = north.split("north-b", "n-3", "n-4")
    clock.run(5_000)
    for number in range(5):
        side = part if number > 2 else north
        side.write(f"flock/v1/north/status/n-{number}", b"new")
    south.interests["s-5"] = SubscriptionInterest(
        ("flock/v1/north/status/+",), "1"
    )  # so both parts tell everything
    clock.run(clock.random.randrange(3_000, 10_000))
    north.join(part)
    assert set(north.state.values()) == {b"new"}
    clock.run(LIMITS_MS["kill"])
    assert knows(south, north)()
    assert south.received["s-5"] == north.state


@pytest.mark.parametrize("seed", range(100))
def test_others_get_the_newest_value_of_each_part_of_a_split_site(seed):
    """Never an older one after a newer one, whoever asks, and whichever gateway is replaced."""
    clock, _, north, south = sites(seed)
    newest, seen = {}, {}

    def write(number):
        topic, version = f"flock/v1/north/status/n-{number}", next(versions)
        side = part if number > 2 else north
        newest[topic] = b'{"version":%d}' % version
        side.write(topic, newest[topic])

    def hear(device, message):
        version = int(message.payload[11:-1])
        assert version > seen.get((device, message.topic), 0)
        seen[device, message.topic] = version

    versions, part = itertools.count(1), north
    for number in range(5):
        write(number)
    south.hears = hear
    assert clock.run_until(knows(south, north), 10_000) is not None
    part = north.split("north-b", "n-3", "n-4")
    for step in range(4):
        for number in range(5):
            clock.after(clock.random.uniform(0, 5_000), partial(write, number))
        south.interests[f"s-{5 + step}"] = SubscriptionInterest(("flock/v1/north/status/+",), "1")
        if step == 2:
            active(south).stop()
        clock.run(10_000)
        assert all(south.received[device] == newest for device in south.interests)
    north.join(part)
    clock.run(LIMITS_MS["kill"])
    assert north.state == newest
    assert all(south.received[device] == newest for device in south.interests)


@pytest.mark.slow_cases
@pytest.mark.parametrize("successor", ["south-a", "south-b"])
def test_wishes_of_a_gateway_that_died_expire(successor):
    clock, broker, north, south = sites(1)
    assert clock.run_until(knows(south, north), 10_000) is not None
    for name in list(south.members):
        south.members.pop(name).kill()
    assert broker.retained["flock/v1/north/wanted-by/south/south-a"]
    south.interests.clear()
    SimulatedGateway(south, successor, broker)
    clock.run(10_000 if successor == "south-a" else INTEREST_LIFETIME_MS + 10_000)
    assert [topic for topic in broker.retained if "/wanted-by/" in topic] == []
    assert active(north).gateway.exporter.subscribers == []


@pytest.mark.slow
def test_revoked_gateway_that_stays_at_the_broker_does_not_silence_its_site():
    """It has the smaller id, and its mesh no longer knows it."""
    clock, broker, north, south = sites(1)
    assert clock.run_until(knows(south, north), 10_000) is not None
    north.split("north-a")
    north.away.clear()
    north.revoked.add("north-a")
    clock.run(300_000)
    assert north.members["north-b"].gateway.is_exchanging
    assert (
        clock.run_until(
            lambda: decode_summary(broker.retained["flock/v1/north/summary"]).by == "north-b",
            70_000,
        )
        is not None
    )


@pytest.mark.slow
def test_second_mesh_with_the_same_name_stays_out():
    clock, broker, north, south = sites(1)
    assert clock.run_until(knows(south, north), 10_000) is not None
    other = Site(clock, "north")
    SimulatedGateway(other, "a-stranger", broker)
    other.write("flock/v1/north/status/n-0", b"wrong")
    clock.run(300_000)
    stranger = other.members["a-stranger"].gateway
    assert (stranger.is_exchanging, stranger.conflicting_gateway) == (False, "north-a")
    assert active(north).gateway.conflicting_gateway == ""
    assert knows(south, north)()
    for member in north.members.values():
        member.kill()
    assert clock.run_until(lambda: stranger.is_exchanging, 200_000) is not None


@pytest.mark.slow
def test_part_of_a_split_mesh_with_the_smaller_id_writes_the_summary():
    clock, broker, north, _ = sites(1)
    clock.run(10_000)
    first, second = north.members.values()
    part = north.split("north-b")
    assert clock.run_until(lambda: second.gateway.is_exchanging, 10_000) is not None
    clock.run(100_000)
    assert first.gateway.is_exchanging
    writers = set()
    for _ in range(30):
        clock.run(10_000)
        summary = decode_summary(broker.retained["flock/v1/north/summary"])
        writers.add(summary.by)
    assert writers == {"north-a"}
    assert (summary.devices, summary.missing) == ({"up": 2}, ())
    assert summary.problems == ("split: north-a and north-b do not reach each other",)
    north.join(part)
    clock.run(100_000)
    summary = decode_summary(broker.retained["flock/v1/north/summary"])
    assert (summary.devices, summary.problems) == ({}, ())


@pytest.mark.long
def test_site_that_nobody_asks_about_sends_little():
    clock, broker, _, south = sites(1)
    south.interests.clear()
    clock.run(60_000)
    broker.received_bytes = 0
    clock.run(3_600_000)
    assert 0 < broker.received_bytes < 2 * 30_000


def test_wishes_of_many_devices_are_sent_once():
    clock, broker, north, south = sites(1)
    for number in range(4, 14):
        south.interests[f"s-{number}"] = SubscriptionInterest((FILTER,), "1")
    clock.run(10_000)
    assert all(south.received[device] == north.state for device in south.interests)
    before = broker.received_bytes
    north.write("flock/v1/north/status/n-0", b"x" * 10_000)
    clock.run(1_000)
    assert 10_000 < broker.received_bytes - before < 11_000


def test_change_while_a_gateway_takes_over_is_told():
    """Between the broker's messages and its answer."""
    clock, _, north, south = sites(1)
    assert clock.run_until(knows(south, north), 10_000) is not None
    first = active(north)
    second = next(member for member in north.members.values() if member is not first)
    answer = second._synchronised

    def change_then_answer():
        topic = "flock/v1/north/status/n-0"
        north.state[topic] = b"lost"
        second.on_mesh(topic, b"lost")
        answer()

    second._synchronised = change_then_answer
    first.kill()
    clock.run(10_000)
    assert north.state["flock/v1/north/status/n-0"] == b"lost"
    assert knows(south, north)()


def test_site_gets_everything_that_its_devices_want():
    """More filters than one site may have of another."""
    clock, _, north, south = sites(1)
    south.interests.clear()
    for number in range(100):
        topic = f"flock/v1/north/status/m-{number}"
        north.write(topic, b"up")
        south.interests[f"m-{number}"] = SubscriptionInterest((topic,), "1")
    clock.run(10_000)
    assert len([device for device, got in south.received.items() if got]) == 100


def test_endless_topics_of_the_broker_are_not_kept():
    clock, _, _, south = sites(1)
    clock.run(10_000)
    member = active(south)
    topic = "flock/v1/north/status/" + "x" * 60_000
    member.on_backbone(SiteMessage(topic, b"up"))
    clock.run(1_000)
    assert topic not in south.received["s-3"]


def test_gateway_that_meets_its_own_mesh_late_takes_part():
    """It hears the summary at the backbone before its first link is up."""
    clock, broker, north, _ = sites(1)
    north.members.pop("north-a").kill()
    clock.run(10_000)
    late = SimulatedGateway(north, "north-a", broker)
    late.knows = lambda _: False
    both = north.members.values()
    for member in both:
        member.on_announcement = lambda *_: None
    assert clock.run_until(lambda: late.gateway.conflicting_gateway, 20_000) is not None
    for member in both:
        del member.on_announcement
    del late.knows
    assert clock.run_until(lambda: late.gateway.is_exchanging, 1_000) is not None


def test_summary_of_a_gateway_that_was_replaced_long_ago_keeps_nobody_out():
    clock, broker, north, _ = sites(1)
    clock.run(10_000)
    for name in list(north.members):
        north.members.pop(name).kill()
    clock.run(200_000)
    successor = SimulatedGateway(north, "north-c", broker)
    assert clock.run_until(lambda: successor.gateway.is_exchanging, 10_000) is not None

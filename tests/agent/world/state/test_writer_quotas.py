"""One device's program cannot fill the memory of the others, and no usual device meets a limit."""

import gc
import tracemalloc
from contextlib import contextmanager
from itertools import count

import pytest
from msgspec.structs import replace

from flockmq_agent.contract.limits import PAYLOAD_BYTES_MAX
from flockmq_agent.world.reducer import Outcome, World
from flockmq_agent.world.state import writer_quotas
from flockmq_agent.world.state.writer_quotas import CLASS_QUOTAS, KIB, ClassQuota
from flockmq_broker.topics import topic_names
from tests.agent.world.floor_messages import scan
from tests.agent.world.world_inputs import (
    SITE,
    alert,
    clock,
    deletion,
    delivered,
    hourly,
    inference,
    link,
    measurement,
    model,
    obstacle,
    reading,
    status,
)

MIB = 1024 * 1024
COSTLY = {
    "empty lists": (b"[" + b"[]," * 21_000 + b"[]]", 6),
    "small objects": (b"[" + b'{"a":1},' * 7_000 + b"[]]", 8),
    "numbers": (b"[" + b"1.5," * 12_000 + b"1]", 20),
    "one text": (b'"' + b"x" * 62_000 + b'"', 120),
}
"""What a payload of 64 KB can have in a field, and how many of them are too much."""
FLOODS = {
    "sensor": lambda n: measurement("j-2", f"s-{n}"),
    "inference": lambda n: inference("j-2"),
    "obstacle": lambda n: obstacle("j-2", f"o-{n}"),
    "alert": lambda n: alert("j-2", f"a-{n}", 7, by="j-2"),
    "link": lambda n: link("j-2", f"n-{n}", "up"),
    "status": lambda n: status(f"x-{n}", "lost", by="j-2"),
    "hourly": lambda n: hourly("j-2", 7, f"h-{n}"),
    "model": lambda n: model(1, name=f"m-{n}", origin="j-2"),
}


def costly(name, number, extra):
    """Return a message of a class with another field, as JSON."""
    message = FLOODS[name](number)
    topic, payload, field = message.topic, message.payload, b"more"
    if name == "inference":
        topic = topic_names.inference_topic(site=SITE, device="j-2", name=f"m-{number}")
        payload, field = payload.replace(b'"forecaster"', b'"m-%d"' % number), b"outputs"
        extra = b'{"x":%s}' % extra
    payload = payload[:-1] + b"," * (payload != b"{}") + b'"%s":%s}' % (field, extra)
    assert len(payload) <= PAYLOAD_BYTES_MAX
    return delivered("j-2", clock(number), topic, payload, rank=message.rank)


@contextmanager
def taking(bytes_max):
    """Check how much memory is taken and kept, with all garbage, which a device seldom collects."""
    gc.disable()
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[0] < bytes_max
    finally:
        tracemalloc.stop()
        gc.enable()


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("extra", COSTLY)
def test_one_device_takes_at_most_16_mb_with_all_its_messages(extra):
    subject = World(SITE, "j-1")
    subject.apply(reading("j-3"), 1)
    field, number_max = COSTLY[extra]
    # Only the fields of these are free. The others' payloads are kept, whatever they have.
    names = FLOODS if extra == "one text" else ("sensor", "inference")
    with taking(16 * MIB):
        for name in names:
            for number in range(number_max):
                subject.apply(costly(name, number, field), 1)
    assert {f"{name}/j-2" for name in names} - {"link/j-2"} <= {*subject.statistics().left_out}
    snapshot = subject.snapshot()
    assert ("j-3", "camera") in snapshot.all_readings, "others keep their values"
    assert ("j-2", f"s-{number_max - 1}") in snapshot.all_readings, "the newest value stays"


@pytest.mark.long
def test_many_small_values_of_one_device_take_at_most_16_mb():
    subject = World(SITE, "j-1")
    with taking(16 * MIB):
        for name in FLOODS:
            for number in range(800):
                subject.apply(costly(name, number, b"[[],[]]"), 1)


@pytest.mark.slow
def test_usual_device_meets_no_limit():
    """It has a dozen vibration sensors, a gateway for 200 thermometers, 16 models, and acts for all rules."""
    subject, numbers = World(SITE, "j-1"), count()
    window = [round(0.0137 * number % 3, 4) for number in range(8_000)]
    for again in range(3):
        for number in range(200):
            values = {"celsius": 21.5, "percent": 40, "seen": "2026-03-01T12:00:00Z", "battery": 97}
            at = next(numbers)
            subject.apply(measurement("j-2", f"t-{number}", at, **values), at)
        for number in range(12):
            at = next(numbers)
            subject.apply(measurement("j-2", f"v-{number}", at, window=window), at)
        for number in range(512):
            at = next(numbers)
            subject.apply(obstacle("j-2", f"o-{number}", again + 1, clock(at)), 1)
        for number in range(700):
            subject.apply(alert("j-3", f"a-{number}", 7, by="j-2", at=next(numbers)), 1)
        for number in range(16):
            message = costly("inference", number, b"[%s]" % b",".join([b"0.0137"] * 4_096))
            subject.apply(message, 1)
    assert not subject.statistics().left_out


@pytest.mark.slow
def test_many_one_off_readings_do_not_evict_a_recurring_reading_through_the_quota():
    subject = World(SITE, "j-1")
    for at, now_ns in ((1, 1), (2, 1_000_000)):
        subject.apply(measurement("j-2", "door", at, is_open=True), now_ns)
    for number in range(3, 2_000):
        subject.apply(measurement("j-2", f"phone-{number}", number, rssi=-70), 1_000_000 + number)
    assert subject.reading("j-2", "door") is not None
    assert not subject.statistics().left_out


@pytest.fixture
def room_for_eight(monkeypatch):
    """Give each class a quota of eight small values. An eviction then leaves seven."""
    for name, quota in CLASS_QUOTAS.items():
        monkeypatch.setitem(CLASS_QUOTAS, name, quota._replace(bytes_max=8 * quota.small_cost))
    return World(SITE, "j-1")


SMALL = {
    "sensor": lambda n, at: measurement("j-2", f"n-{n}", at, x=1),
    "obstacle": lambda n, at: obstacle("j-2", f"n-{n}", at=clock(at)),
    "tracks": lambda n, at: replace(scan(device="j-2", sensor=f"n-{n}"), clock=clock(at)),
}


def held(world):
    """Return the numbers of the readings, obstacles and observers of j-2."""
    snapshot = world.snapshot()
    observers = ((each.device, each.sensor) for each in snapshot.floor().observers)
    keys = (*snapshot.all_readings, *snapshot.obstacles, *observers)
    return sorted(int(name[2:]) for device, name in keys if device == "j-2")


@pytest.mark.parametrize("name", SMALL)
def test_device_beyond_its_quota_loses_its_oldest_values(room_for_eight, name):
    world, make = room_for_eight, SMALL[name]
    world.apply_batch([make(at % 8, at) for at in (*range(8, 0, -1), *range(9, 17))], 1)
    assert (held(world), world.statistics().left_out) == (list(range(8)), {})
    world.apply_batch([make(number, 20 + number) for number in (8, 9, 10)], 1)
    assert held(world) == [0, 5, 6, 7, 8, 9, 10]
    assert (world.statistics().left_out, world.statistics().evicted) == ({f"{name}/j-2": 4}, 4)
    assert world.apply(make(1, 9), 1) is Outcome.APPLIED, "nothing is left of an evicted value"


@pytest.mark.parametrize("name", SMALL)
@pytest.mark.parametrize("shrinks", [False, True])
def test_value_is_charged_by_its_present_size(room_for_eight, name, shrinks):
    world, make = room_for_eight, SMALL[name]
    grown = replace(make(0, 1), payload=make(0, 1).payload + b" " * CLASS_QUOTAS[name].small_cost)
    world.apply_batch([make(0, 0), grown, *([make(0, 2)] if shrinks else [])], 1)
    world.apply_batch([make(number, 2 + number) for number in range(1, 8)], 1)
    assert held(world) == list(range(0 if shrinks else 1, 8))


def test_tombstones_are_evicted_first_and_active_alerts_last(room_for_eight):
    states = ["on", "on", "off", "off", "off", "on", "on", "on", "on"]
    alerts = [alert("j-2", f"n-{at}", 1, state, at=at) for at, state in enumerate(states)]
    alerts[7] = deletion(alerts[7], at=7)
    room_for_eight.apply_batch(alerts, 1)
    assert [int(key[2][2:]) for key in room_for_eight.snapshot().alerts] == [0, 1, 3, 4, 5, 6, 8]


def test_readings_of_another_site_have_a_quota_which_deletions_free(room_for_eight):
    def send(numbers, payload=b'{"x": 1}'):
        for each in numbers:
            room_for_eight.remote_readings.apply(f"flock/v1/north/sensor/a/n-{each}", payload, 1)
        return [int(name[2:]) for _, name in room_for_eight.snapshot().all_readings]

    send(range(8))
    send([7], b"")
    assert send([8]) == [0, 1, 2, 3, 4, 5, 6, 8]
    assert send([9]) == [2, 3, 4, 5, 6, 8, 9]
    assert send([10]) == [2, 3, 4, 5, 6, 8, 9, 10]


def test_only_the_first_devices_beyond_their_quotas_are_named(room_for_eight, monkeypatch):
    monkeypatch.setattr(writer_quotas, "NAMED_MAX", 1)
    for number in range(11):
        room_for_eight.apply_batch([measurement(each, f"n-{number}", number) for each in "ab"], 1)
    assert room_for_eight.statistics().left_out == {"sensor/a": 4}


@pytest.mark.parametrize(
    ("kind", "payload", "expected"),
    [
        ({}, b"x" * 512, 2 * KIB),
        ({}, b"{" * 513, 513 + 2 * KIB),
        ({"is_free_form": True}, b"x" * 256, 8 * KIB),
        ({"is_free_form": True}, b"x" * 257, 514 + 2 * KIB),
        ({"has_tables": True}, b'{"a":[1,2,3,4]}' * 100, 100 * (30 + 456) + 2 * KIB),
    ],
    ids=["small", "fixed fields", "small and free", "text", "objects"],
)
def test_costs_stay_as_they_are_so_that_all_devices_evict_alike(kind, payload, expected):
    assert ClassQuota(0, **kind).cost(payload) == expected


def test_obstacles_of_a_revoked_key_leave_the_quota_to_its_successor(room_for_eight):
    for first in 0, 8:
        room_for_eight.revocation.set_revoked(frozenset({"j-2"}), are_events_signed=True)
        room_for_eight.revocation.set_revoked(frozenset())
        room_for_eight.apply_batch([SMALL["obstacle"](n, n) for n in range(first, first + 8)], 1)
    assert (len(room_for_eight.snapshot().obstacles), room_for_eight.statistics().left_out) == (
        8,
        {},
    )


def test_forgotten_deletions_take_nothing_from_the_quota(room_for_eight):
    for number in range(10):
        message = FLOODS["model"](number)
        room_for_eight.apply_batch([message, deletion(message, at=1)], 1)
        room_for_eight.store.remove_tombstone(message.topic)
    assert room_for_eight.statistics().left_out == {}

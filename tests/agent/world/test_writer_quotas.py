"""One device's program cannot fill the memory of the others, and no usual device meets a limit."""

import gc
import tracemalloc
from contextlib import contextmanager
from itertools import count

import pytest

from flockmq_agent.contract.limits import PAYLOAD_BYTES_MAX
from flockmq_agent.world.reducer import World
from flockmq_broker.topics import topic_names
from tests.agent.world.world_inputs import (
    SITE,
    alert,
    clock,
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


@pytest.mark.slow
def test_many_small_values_take_no_more():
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


def test_passing_phones_do_not_push_out_a_door_by_their_memory():
    subject = World(SITE, "j-1")
    for at, now_ns in ((1, 1), (2, 1_000_000)):
        subject.apply(measurement("j-2", "door", at, is_open=True), now_ns)
    for number in range(3, 2_000):
        subject.apply(measurement("j-2", f"phone-{number}", number, rssi=-70), 1_000_000 + number)
    assert subject.reading("j-2", "door") is not None
    assert not subject.statistics().left_out

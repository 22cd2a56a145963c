"""All readings of all devices in one view."""

import orjson
import pytest
from msgspec.structs import replace

from flockmq_agent.contract.limits import READINGS_PER_DEVICE_MAX
from flockmq_agent.contract.messages import decode
from flockmq_agent.world.current_values import world_report
from flockmq_agent.world.reducer import World
from tests.agent.world.world_inputs import SITE, clock, measurement, reading


@pytest.fixture
def subject():
    return World(SITE, "j-1")


def junction_with(**own):
    message = reading()
    return replace(message, payload=message.payload[:-1] + b"," + orjson.dumps(own)[1:])


def test_all_readings_are_in_one_view_with_all_their_fields(subject):
    subject.apply(junction_with(person=3, zones={"till": {"person": 1}}), 7)
    subject.apply(measurement(name="pose", x_m=1.5), 8)
    seen = subject.snapshot()
    assert sorted(seen.all_readings) == [("j-2", "camera"), ("j-2", "pose")]
    camera = seen.all_readings["j-2", "camera"]
    assert (camera.heard_ns, camera.clock) == (7, clock(0))
    assert camera.message["zones"] == {"till": {"person": 1}}
    assert (camera.message["person"], camera.message["vehicles"]) == (3, [2])
    assert seen.all_readings["j-2", "pose"].message == {"x_m": 1.5}
    assert seen.readings["j-2", "camera"].message.vehicles == (2,)


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"phase": 1.0, "vehicles": [2.0]},
        {"tick_s": 3},
        {"deep": orjson.loads("[" * 40 + "]" * 40)},
    ],
    ids=["plain", "floats for integers", "integer for a float", "unreadable further field"],
)
def test_typed_view_of_a_junction_equals_its_decoded_payload(subject, changes):
    message = reading()
    payload = orjson.dumps(orjson.loads(message.payload) | changes)
    subject.apply(replace(message, payload=payload), 7)
    typed = subject.snapshot().readings["j-2", "camera"].message
    assert repr(typed) == repr(decode("sensor", payload))  # unlike ==, repr tells 1 from 1.0


def test_earlier_views_divide_all_readings_between_them(subject):
    subject.apply_batch([reading(), measurement(name="pose", x_m=1.5)], 7)
    seen = subject.snapshot()
    subject.apply(measurement(name="later", ppm=1), 8)
    assert (len(seen.readings), len(seen.measurements)) == (1, 1)
    assert seen.measurements == {("j-2", "pose"): seen.all_readings["j-2", "pose"]}
    assert seen.readings.get(("j-2", "pose")) is None
    assert ("j-2", "camera") not in seen.measurements


def test_own_fields_that_cannot_be_read_do_no_harm(subject):
    deep = orjson.loads("[" * 40 + "]" * 40)
    subject.apply(junction_with(deep=deep), 7)
    assert "deep" not in subject.snapshot().all_readings["j-2", "camera"].message
    assert world_report(subject.snapshot(), 8)["devices"]["j-2"]["readings"]["camera"]["phase"] == 0


def test_device_that_invents_names_replaces_its_own_readings_only(subject):
    subject.apply(measurement("j-3", "ppm", ppm=1), 1)
    for number in range(READINGS_PER_DEVICE_MAX + 44):
        subject.apply(measurement("j-2", f"n-{number}", at=number, value=number), 2 + number)
    seen = subject.snapshot().all_readings
    mine = [name for device, name in seen if device == "j-2"]
    assert mine == [f"n-{number}" for number in range(44, READINGS_PER_DEVICE_MAX + 44)]
    assert ("j-3", "ppm") in seen
    assert len(subject.snapshot().measurements) == READINGS_PER_DEVICE_MAX + 1

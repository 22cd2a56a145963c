"""All readings of all devices in one view."""

import orjson
import pytest
from msgspec.structs import replace

from flockmq_agent.contract.limits import READINGS_PER_DEVICE_MAX
from flockmq_agent.contract.messages import decode
from flockmq_agent.contract.payloads.junction import as_junction
from flockmq_agent.world.reducer import Outcome, World
from flockmq_agent.world.summaries.current_values import world_report
from flockmq_agent.world.views import view
from tests.agent.world.world_inputs import SITE, clock, deletion, measurement, reading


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
    typed = as_junction(subject.snapshot().all_readings["j-2", "camera"].message)
    assert repr(typed) == repr(decode("sensor", payload))  # unlike ==, repr tells 1 from 1.0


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
    assert len(subject.snapshot().all_readings) == READINGS_PER_DEVICE_MAX + 1


def test_deleted_reading_is_remembered_and_one_that_was_removed_is_not(subject):
    pose, readings = measurement(x_m=1.5), subject.readings
    subject.apply(pose, 1)
    assert not readings.is_deleted("j-2", "pose")
    assert subject.apply_batch([deletion(pose, at=1), pose], 2) == [Outcome.DELETED, Outcome.STALE]
    assert readings.is_deleted("j-2", "pose") and not subject.snapshot().all_readings
    assert readings.registers("j-2")["pose"].payload == b""
    subject.store.remove_readings("j-2", ["pose"])
    assert not readings.is_deleted("j-2", "pose") and not readings.registers("j-2")
    assert subject.apply(pose, 3) is Outcome.APPLIED


def test_only_readings_that_a_device_has_published_itself_count_as_its_own(subject):
    subject.apply_batch([measurement(name=name, x=1) for name in "abc"], 1)
    subject.apply(replace(measurement(name="b", at=1, x=2), origin="j-3"), 2)
    subject.store.remove_readings("j-2", ["c"])
    assert list(subject.readings.registers("j-2")) == ["a"]
    assert subject.readings.names("j-2") == ["a", "b"]


def test_verification_lasts_while_a_device_has_readings(subject):
    readings = subject.readings
    subject.apply_batch([measurement(name=name, x=1) for name in "ab"], 1)
    for device in ("j-2", "j-3"):
        readings.verify(device, 5)
    subject.store.remove_readings("j-2", ["a"])
    assert (readings.verified_ns("j-2"), readings.verified_ns("j-3")) == (5, None)
    subject.store.remove_readings("j-2", ["b"])
    assert readings.verified_ns("j-2") is None


def test_names_that_fill_the_quota_are_described_and_evict_also_at_another_site(
    subject, monkeypatch
):
    monkeypatch.setattr(view, "READINGS_PER_DEVICE_MAX", 3)
    for number in range(4):
        assert ("phone" in subject.store.readings.dominant_prefix(subject.device)) == (number == 3)
        subject.apply(measurement("j-1", f"phone-{number}", number, x=1), number)
        subject.remote_readings.apply(f"flock/v1/north/sensor/a/n-{number}", b'{"x": 1}', number)
    assert (len(subject.snapshot().all_readings), subject.statistics().fresh_topics) == (6, 3)
    assert subject.reading("north/a", "n-3") == ({"x": 1}, 3, 0)

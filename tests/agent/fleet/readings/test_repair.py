"""The newest reading is state: every device ends up with it, at its true age."""

import asyncio
import time

import pytest

from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.limits import READINGS_PER_DEVICE_MAX, STATE_AGE_MAX_MS
from flockmq_agent.fleet.readings.exchange import SERVICE, ReadingsExchange
from flockmq_agent.fleet.readings.state_file import FILE
from flockmq_agent.inference.local.field_inputs import make
from tests.agent.fleet.disks import copy_disk, quiet, replace_disk

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]

SENSOR = "flock/v1/home/sensor/cellar/"
RULE = {
    "name": "open",
    "when": "sensor/cellar/door/open",
    "equals": True,
    "for_s": 5,
    "publish": [{"topic": "siren", "on": "on", "off": "off"}],
}


@pytest.fixture
async def fleet():
    async with LocalFleet() as made:
        await made.add_device({"device": "cellar"})
        await made.add_device({"device": "office", "rule": [RULE]})
        await sense(made, {"open": False})
        await quiet()
        yield made


async def sense(fleet, reading, name="door", wait_s=2):
    await fleet.device("cellar").publish(SENSOR + name, reading)
    await asyncio.sleep(wait_s)


async def heal(fleet):
    await asyncio.sleep(10)
    await fleet.heal()
    await quiet()


def doors(fleet, *names):
    return {fleet.device(each).readings.get(("cellar", "door"), {}).get("open") for each in names}


def heard(device, topic):
    got = []
    device.node.subscribe(lambda batch: got.extend(m.payload for m in batch), prefixes=(topic,))
    return got


@pytest.mark.long
async def test_missed_reading_is_no_message_and_a_rule_acts_on_it_once(fleet):
    siren, live = heard(fleet.device("cellar"), "siren"), heard(fleet.device("office"), SENSOR)
    fleet.cut("office")
    await asyncio.sleep(10)
    await sense(fleet, {"open": True})
    await heal(fleet)
    assert (doors(fleet, "office"), siren, live) == ({True}, [b"on"], [])
    await fleet.restart("office")
    await quiet()
    assert (doors(fleet, "office"), siren) == ({True}, [b"on"])


async def test_alert_ends_by_a_missed_reading_that_is_older_than_the_alert(fleet):
    siren = heard(fleet.device("office"), "siren")
    await sense(fleet, {"open": True})
    fleet.cut("office")
    await sense(fleet, {"open": False})
    await heal(fleet)
    assert siren == [b"on", b"off"]


@pytest.mark.long
async def test_reading_keeps_its_age_across_the_restart_and_absence_of_its_origin(fleet):
    fleet.cut("cellar")
    published_ns = time.monotonic_ns()
    await sense(fleet, {"open": True})
    await fleet.kill("cellar")
    await quiet()
    await fleet.restart("cellar")
    await heal(fleet)
    await fleet.kill("cellar")
    new = await fleet.add_device({"device": "new"})
    await quiet()
    assert doors(fleet, "office", "new") == {True}
    assert new.world.reading("cellar", "door").heard_ns == pytest.approx(published_ns, abs=2e8)


@pytest.mark.long
@pytest.mark.parametrize("is_restored", [False, True])
async def test_origin_gets_back_what_its_disk_lacks_and_keeps_what_is_later(
    fleet, tmp_path, is_restored
):
    await copy_disk(fleet, "cellar", tmp_path / "image")
    for _ in range(3):
        await fleet.restart("cellar")
    await sense(fleet, {"open": True})
    await sense(fleet, {"ppm": 1}, "gas")
    await replace_disk(fleet, "cellar", tmp_path / "image" if is_restored else None)
    await sense(fleet, {"ppm": 2}, "gas")
    await fleet.restart("cellar")
    await heal(fleet)
    expected = {("cellar", "door"): {"open": True}, ("cellar", "gas"): {"ppm": 2}}
    assert (
        dict(fleet.device("cellar").readings) == dict(fleet.device("office").readings) == expected
    )


async def test_origin_that_loses_a_returned_reading_again_gets_it_back_as_quickly(fleet):
    await replace_disk(fleet, "cellar", beside=["office"])
    for _ in range(2):
        async with asyncio.timeout(10):
            while doors(fleet, "cellar") == {None}:
                await asyncio.sleep(0.01)
        await fleet.kill("cellar")  # before it has stored the reading, or announced that it has it
        await fleet.restart("cellar")
        assert doors(fleet, "cellar") == {None}


@pytest.mark.long
async def test_reading_that_its_origin_gets_back_reaches_a_third_device_at_once(fleet):
    await fleet.kill("cellar")
    (fleet._state("cellar") / FILE).unlink()
    fleet.cut("office")
    await fleet.restart("cellar")
    await fleet.add_device({"device": "new"})
    fleet.cut("office")
    await quiet()
    assert doors(fleet, "cellar", "new") == {None}
    await fleet.heal()
    await until(lambda: doors(fleet, "cellar") == {False}, "the reading at its origin")
    await asyncio.sleep(2)
    assert doors(fleet, "new") == {False}


@pytest.mark.long
async def test_readings_that_keep_coming_cause_no_repair_and_no_writes(fleet, monkeypatch):
    fetches, files = [], set()
    monkeypatch.setattr(ReadingsExchange, "fetch", lambda *call: fetches.append(call))
    for step in range(200):
        await sense(fleet, {"x_m": step}, "pose", 0.2)
        if step > 25:  # the fifth check has found a stream
            files.add((fleet._state("cellar") / FILE).read_bytes())
    for step in range(10):
        await sense(fleet, {"ppm": step}, "gas", 4.3)
    assert (fetches, len(files)) == ([], 1)


async def change_alone_until_killed(fleet, changes):
    """Return when the door changed last."""
    fleet.cut("cellar")
    for step in range(1, changes + 1):
        published_ns = time.monotonic_ns()
        await sense(fleet, {"step": step}, wait_s=1.2)
        await sense(fleet, {"ppm": 1}, f"gas-{step}", 0)
    await fleet.kill("cellar")
    await fleet.restart("cellar")
    await heal(fleet)
    return published_ns


@pytest.mark.long
@pytest.mark.parametrize("changes", [2, 4])
async def test_kill_keeps_a_few_quick_changes(fleet, changes):
    published_ns = await change_alone_until_killed(fleet, changes)
    office = fleet.device("office")
    assert office.readings["cellar", "door"] == {"step": changes}
    assert office.world.reading("cellar", "door").heard_ns == pytest.approx(published_ns, abs=2e8)


@pytest.mark.long
async def test_kill_during_a_stream_leaves_the_last_reading_that_others_have(fleet):
    await change_alone_until_killed(fleet, 7)
    for name in ("cellar", "office"):
        assert fleet.device(name).readings["cellar", "door"] == {"open": False}


async def test_deleted_reading_does_not_return(fleet):
    fleet.cut("office")
    await sense(fleet, b"")
    await fleet.restart("cellar")
    await heal(fleet)
    assert doors(fleet, "cellar", "office") == {None}


@pytest.mark.long
async def test_readings_of_a_removed_device_do_not_return(fleet):
    await fleet.add_device({"device": "away"})
    await quiet()
    fleet.cut("away")
    await fleet.kill("cellar")
    await quiet()
    await fleet.device("office").publish("local/flockmq/remove", "cellar")
    await heal(fleet)
    await fleet.add_device({"device": "new"})
    await quiet()
    assert doors(fleet, "office", "away", "new") == {None}


@pytest.mark.long
async def test_devices_agree_on_what_a_full_origin_has_evicted(fleet):
    for batch in "ab":
        for number in range(READINGS_PER_DEVICE_MAX):
            await sense(fleet, {"text": "x" * 500}, f"{batch}-{number}", 0.01)
        fleet.cut("office")
    await heal(fleet)
    assert dict(fleet.device("cellar").readings) == dict(fleet.device("office").readings)


@pytest.mark.long
async def test_stored_reading_waits_while_its_age_is_unknown(fleet, monkeypatch):
    monkeypatch.setattr(type(fleet.device("cellar").node.clock_state), "may_lag", True)
    fleet.cut("cellar")
    await sense(fleet, {"open": True})
    for number in range(2):
        await fleet.restart("cellar")
        await sense(fleet, {"ppm": number}, "gas")
        assert doors(fleet, "cellar") == {None}
    await heal(fleet)
    assert doors(fleet, "cellar", "office") == {True}


@pytest.mark.long
async def test_stored_reading_is_never_recent_if_no_neighbour_has_the_time(fleet, monkeypatch):
    monkeypatch.setattr(type(fleet.device("cellar").node.clock_state), "may_lag", True)
    fleet.cut("cellar")
    await sense(fleet, {"open": True})
    await fleet.restart("cellar")  # the clocks show no more of a power cut, however long it was
    await fleet.heal()
    for second in range(50):
        await asyncio.sleep(1)
        if second == 20:  # the office has returned the older reading meanwhile
            await fleet.restart("cellar")
        reading = fleet.device("cellar").world.reading("cellar", "door")
        assert not reading or time.monotonic_ns() - reading.published_ns > STATE_AGE_MAX_MS * 1e6
    assert doors(fleet, "cellar", "office") == {True}


async def test_repaired_reading_is_old_for_a_model_and_its_window(fleet):
    fleet.cut("office")
    await sense(fleet, {"open": True})
    await heal(fleet)
    world, now_ns = fleet.device("office").world, time.monotonic_ns()
    latest = make("office", {"inputs": {"x": RULE["when"]}})
    window = make("office", {"inputs": {"x": {"last": 1, "of": RULE["when"], "every_s": 1}}})
    window.hear([], world.snapshot())
    for fields in (latest, window):
        fields.look(world, now_ns)
        fields.inputs()
        assert fields.state_age_ns() > 35e9


@pytest.mark.long
async def test_damaged_file_is_replaced_by_what_others_return(fleet):
    await fleet.kill("cellar")
    (fleet._state("cellar") / FILE).write_bytes(b"\xc1")
    await fleet.restart("cellar")
    await quiet()
    assert doors(fleet, "cellar") == {False}


@pytest.mark.long
async def test_reading_that_cannot_be_repaired_is_a_problem(fleet):
    def reasons():
        problems = fleet.device("office").report()["problems"]
        return [each["why"] for each in problems if each["kind"] == "agreement"]

    fleet.device("cellar")._context.calls.serve(SERVICE, lambda _: b"\xc1", binary=True)
    await fleet.restart("office")
    await asyncio.sleep(60)
    assert reasons() == [f"they differ on {SENSOR}+"]
    await fleet.restart("cellar")
    await quiet()
    assert reasons() == []

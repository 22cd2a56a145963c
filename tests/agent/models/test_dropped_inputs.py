"""A version needs consent to drop an input from the map or behind a command, and unused keys are named."""

import tomllib

import pytest

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.inference.local import field_inputs
from flockmq_agent.inference.local.unused_inputs import InputOrigins
from flockmq_agent.models.misspelt_keys import misspelt_keys
from tests.agent.models.rovers import FIRST, OLD_INPUTS, WITH_TANK, Rovers
from tests.support.waiting import until

ORIGINS = InputOrigins(
    field_inputs.make(
        "r1",
        tomllib.loads("""
            inputs.near = { nearest = 4, kinds = ["person", "robot"] }
            inputs.near2 = { nearest = 8, kinds = ["person"] }
            inputs.grid = { grid = [8, 8], cell_m = 0.5 }
            inputs.rock_m = "floor/map/nearest.rock.distance_m"
            inputs.watched = "floor/map/zones.press.watched"
            inputs.rocks = { last = 4, every_s = 1, of = ["floor/map/nearest.rock.distance_m"] }
            inputs.wanted = "sensor/r1/plan/speed"
            inputs.X = ["sensor/r1/body/a", "sensor/r1/tank/litres", { value = 1.0 }]
            inputs.X2 = ["sensor/r1/body/longer", "sensor/r1/tank/litres", "count/n"]
            inputs.body = { last = 4, of = ["sensor/r1/body/a"] }
            inputs.gain = { value = 2.0 }
            inputs.gain2 = [{ value = 2.0 }, { value = 3.0 }]
        """),
    ).configured
)


def tensors(names):
    return [TensorInfo((1, 1), "float32", name=name) for name in names.split()]


@pytest.mark.parametrize(
    ("before", "after", "without_command", "with_command"),
    [
        ("near wanted", "wanted", "near", "near"),
        ("rock_m wanted", "wanted", "rock_m", "rock_m"),
        ("near wanted", "X wanted", "near", "near"),
        ("near wanted", "rock_m wanted", "near", "near"),
        ("near wanted", "watched wanted", "near", "near"),
        ("near wanted", "rocks wanted", "near", "near"),
        ("rock_m", "rocks", "", ""),
        ("near watched", "grid", "", ""),
        ("near grid", "grid", "near", "near"),
        ("near wanted", "near", "", "wanted"),
        ("wanted", "body", "", "wanted"),
        ("X", "body", "", "X"),
        ("wanted gain", "wanted", "", "gain"),
        ("wanted", "near wanted", "", ""),
        ("near wanted", "wanted near", "", ""),
        ("near wanted", "near2 wanted", "", ""),
        ("near", "grid", "", ""),
        ("X", "X2", "", ""),
        ("body", "X", "", ""),
        ("wanted gain", "wanted gain2", "", ""),
        ("unconfigured wanted", "wanted", "", ""),
    ],
)
def test_input_is_dropped_unless_a_new_one_has_its_source(
    before, after, without_command, with_command
):
    for drives_command, key in (False, without_command), (True, with_command):
        found = ORIGINS.describe_dropped(
            tensors(before), tensors(after), drives_command=drives_command
        )
        assert found.partition("inputs.")[2].partition(",")[0] == key


def test_unused_key_from_the_map_is_named_unless_another_shows_its_objects():
    """The flag `watched` and a window of rocks are in use, but show no person."""
    assert ORIGINS.unread_from_map(["near", "near2", "grid", "X"]) == ["near", "near2"]
    assert ORIGINS.unread_from_map(["near", "grid", "X"]) == []


@pytest.mark.parametrize(
    ("unused", "used", "resembles"),
    [
        *((typo, "gain", True) for typo in ("gian", "Gain", "gan", "gains", "gaim")),
        ("rockm", "rock_m", True),
        ("rcok_m", "rock_m", True),
        ("X2", "X", False),
        ("gain_v2", "gain", False),
        ("near2", "near1", False),
        ("input_101", "input_100", False),
        ("accel_y", "accel_x", False),
        ("rear", "near", False),
        ("v_max", "v_min", False),
        ("tank", "obs", False),
    ],
)
def test_misspelt_key_is_told_from_that_of_another_version(unused, used, resembles):
    assert list(misspelt_keys([used, unused], [unused])) == [(unused, used)] * resembles


FROM_MAP = (
    OLD_INPUTS + 'inputs.tank = "floor/map/nearest.person.distance_m"\n[floor]\npose = [0, 0, 0]\n'
)
COMMAND = (
    OLD_INPUTS + 'inputs.tank = "sensor/{device}/tank/litres"\n[[command]]\ntopic = "local/speed"\n'
    'fallback = 0\nsafe = "low"\nmin = 0\nmax = 1\n'
)
UNUSED = "does not take inputs.tank, which comes from the map"


@pytest.fixture
def fleet(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Rovers(tmp_path)


@pytest.mark.long
@pytest.mark.parametrize("settings", [FROM_MAP, COMMAND], ids=["map", "command"])
async def test_dropping_needs_consent_but_adding_and_rolling_back_do_not(fleet, settings):
    async with fleet:
        rover = await fleet.add("r1", settings)
        await fleet.publish(1, WITH_TANK, "--wait-for 1")
        await fleet.publish(2, FIRST)
        reason = await rover.reaches("2", "failed")
        assert "no longer takes inputs.tank" in reason and "--ignore-readers" in reason
        await rover.restart(settings)
        await rover.reaches("2", "failed")
        assert rover.model["version"] == "1"
        await fleet.model("publish drive-2 --ignore-readers --wait-for 1 --within 60")
        await fleet.publish(3, WITH_TANK.replace("Max", "Min"), "--wait-for 1")
        await fleet.model("rollback drive --to 2 --wait-for 1 --within 60")
        await fleet.model("publish drive-3 --wait-for 1 --within 60")
        assert "goes back" in await fleet.model("publish drive-2 --wait-for 1 --within 60")


@pytest.mark.long
@pytest.mark.parametrize("consents", [True, False])
async def test_rover_that_has_missed_versions_decides_like_the_fleet(fleet, consents):
    """Without `consents`, the operator's flag is for a version that still has the input."""
    async with fleet:
        rover, stored = await fleet.add("r1", FROM_MAP), await fleet.add("r2", FROM_MAP)
        await fleet.run("fleet issue field --role operator")
        await fleet.publish(1, WITH_TANK, "--wait-for 2")
        await stored.stop()
        second = FIRST if consents else WITH_TANK.replace("Max", "Min")
        await fleet.publish(2, second, "--ignore-readers --wait-for 1")
        await fleet.publish(3, FIRST.replace("Max", "Min"), operator="field")
        await rover.reaches("3", "active" if consents else "failed")
        await stored.restart(FROM_MAP)
        await stored.reaches("3", "active" if consents else "failed")


@pytest.mark.slow
async def test_new_robot_names_an_unused_input_from_the_map(fleet):
    async with fleet:
        rover = await fleet.add("r1", FROM_MAP)
        await fleet.publish(1, FIRST, "--wait-for 1")
        await until(lambda: UNUSED in rover.problems, "the problem")
        await fleet.publish(2, WITH_TANK, "--wait-for 1")
        await until(lambda: UNUSED not in rover.problems, "the end of the problem")


@pytest.mark.slow
async def test_publish_status_and_doctor_warn_of_a_misspelt_key(fleet):
    async with fleet:
        rover = await fleet.add(
            "r1", OLD_INPUTS + "inputs.tank.value = 1.0\ninputs.tnak.value = 2.0\n"
        )
        warning = "is unused, and resembles inputs.tank"
        assert warning in await fleet.publish(1, WITH_TANK, "--wait-for 1")
        await until(lambda: warning in rover.problems, "the problem")
        await rover.stop()
        assert [finding.split()[0] for finding in await rover.doctor()] == ["ok", "warn"]

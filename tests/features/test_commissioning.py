"""Zones and calibrations that are saved as settings."""

import contextlib
import json

import aiohttp
import pytest

from flockmq.device import Device
from flockmq.features.cameras.options import Options
from flockmq.features.cameras.setting import overridden
from flockmq.features.commissioning import as_override
from flockmq.features.http.part import HttpPart
from flockmq_agent.contract.errors import SettingError
from flockmq_agent.core.config.device_config import (
    BrokerConfig,
    Config,
    HttpConfig,
    TlsConfig,
    UsersConfig,
)
from flockmq_agent.core.config.tables.floor import FloorConfig
from flockmq_agent.fleet.settings.overrides import Overrides
from flockmq_agent.fleet.settings.part import SettingsPart
from flockmq_agent.fleet.settings.publishing import SettingChange
from flockmq_agent.sensors.floor.zone_setting import overridden_zones
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import Role
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.waiting import until

CAMERA, ZONES = "flockmq-camera-door", "flockmq-zones"
CORNERS = ((0, 0), (1, 0), (1, 1))


def revised(name, values, current=None, device="a"):
    return json.loads(
        as_override(SettingChange(name, json.dumps(values), device=device)).revise(current)
    )


def test_only_named_keys_change():
    assert revised(CAMERA, {"zones": {}}, {"delay_ms": 5}) == {"zones": {}, "delay_ms": 5}
    assert revised(CAMERA, {"delay_ms": None}, {"delay_ms": 5}) is None


@pytest.mark.parametrize(
    ("name", "values", "problem"),
    [
        (CAMERA, {"pictures": "fleet"}, "no key pictures"),
        (CAMERA, {"flor": None}, "no key flor"),
        (CAMERA, {"delay_ms": -1}, "delay_ms"),
        (CAMERA, {"floor": [[0, 0, 0, 0]]}, "floor has 1"),
        (CAMERA, [], "JSON object"),
        (ZONES, {"Press": CORNERS}, "rename it"),
        (ZONES, {"press": CORNERS[:2]}, "zones.press"),
        (ZONES, {"press": "here"}, "not a list of corners"),
    ],
)
def test_mistake_is_refused_before_it_is_signed(name, values, problem):
    with pytest.raises(SettingError, match=problem):
        revised(name, values)


def test_setting_needs_a_device():
    with pytest.raises(SettingError, match="--device"):
        revised(ZONES, {}, device="")


def test_setting_cannot_lift_the_owners_mask():
    assert overridden(Options(source=0, masks=(CORNERS,)), {"masks": []}).masks == (CORNERS,)


def test_mistyped_zones_leave_the_other_saved_zones_in_force():
    applied, far = [], [[0, 0], [5_000, 0], [0, 5_000]]
    floor = FloorConfig(zones={"dock": CORNERS})
    overrides = Overrides(
        "a", {ZONES: lambda values: applied.append(overridden_zones(floor, values))}
    )
    overrides.take(ZONES, {"dock": far, "press": CORNERS, "yard": "here"})
    assert applied == [{"dock": CORNERS, "press": CORNERS}]
    assert overrides.in_force() == {ZONES: ["press"]}
    (problem,) = overrides.problems()
    assert """'{"dock": null, "yard": null}'""" in problem.do


@pytest.mark.parametrize(("masks", "kept"), [([CORNERS], (CORNERS,)), ("wrong", ())])
def test_refused_calibration_does_not_lift_saved_masks(masks, kept):
    applied = []
    overrides = Overrides(
        "a", {CAMERA: lambda values: applied.append(overridden(Options(source=0), values))}
    )
    overrides.take(CAMERA, {"masks": masks, "floor": [[0, 0, 0, 0]], "delay_ms": 5})
    assert [(each.masks, each.delay_ms) for each in applied] == [(kept, 0)]


@pytest.mark.slow
async def test_signed_zones_apply_at_once_survive_a_restart_and_yield_to_the_file(tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=wall_ms())
    desk, identity = str(fleet.join("desk", Role.OPERATOR)), str(fleet.join("a"))

    @contextlib.asynccontextmanager
    async def started(operator):
        config = Config(
            device="a",
            state=str(tmp_path / "state"),
            broker=BrokerConfig(port=0),
            tls=TlsConfig(identity=identity, host="127.0.0.1", port=0),
            http=HttpConfig(port=0, operator=operator),
            floor=FloorConfig(zones={"old": CORNERS}),
        )
        async with Device(config) as running:
            yield running

    async def save(**values):
        address = f"http://127.0.0.1:{device._parts.require(HttpPart).port}/page/save"
        async with aiohttp.request(
            "POST", address, json={"device": "a", "values": values}
        ) as answer:
            return await answer.text()

    async def has(*zones):
        await until(lambda: tuple(device.world.floor("map").zones) == zones, "the zones")

    async with started(desk) as device:
        await save(new=CORNERS, old=[])
        await has("new")
    async with started("") as device:
        await has("new")
        device._parts.require(SettingsPart).report(report := {})
        assert report["overrides"] == {ZONES: ["new", "old"]}
        assert "flockmq setting set flockmq-zones" in await save(new=None)
    async with started(desk) as device:
        await save(far=[[0, 0], [5_000, 0], [0, 5_000]])
        await save(old=None)
        await until(lambda: set(device.world.floor("map").zones) == {"old", "new"}, "the zones")
        (problem,) = device._parts.require(SettingsPart).problems()
        assert "device.toml applies for far" in problem.what


async def test_viewer_cannot_save(tmp_path):
    users = tmp_path / "users"
    users.touch(mode=0o600)
    config = Config(
        device="a",
        state=str(tmp_path / "a"),
        broker=BrokerConfig(port=0),
        users=UsersConfig(file=str(users), anonymous="viewer"),
        http=HttpConfig(port=0),
    )
    async with Device(config) as device:
        page = f"http://127.0.0.1:{device._parts.require(HttpPart).port}/page"
        change = {"device": "a", "values": {"press": CORNERS}}
        for path, status in (("enter", 200), ("save", 403)):
            async with aiohttp.request("POST", f"{page}/{path}", json=change) as answer:
                assert answer.status == status

"""Devices read the state that two rovers of release 0.17.0 left after `kill -9`.

- `my-team` is the guide's team, with narrower output ranges. Its rovers got a `go`, and stayed at `POSES`.
- `state-r2` has the ground that both have searched, and three targets that `r1` has found. The bottle is dismissed.
- `state-r1` was killed a few seconds later. It has lost `r2`, and has removed the can at y = -4.4.
- `stopped-r1` is a later state of `r1`, after a stop that `r2` has not confirmed.
"""

import asyncio
import json

import pytest

import flockmq
from bench.common.archives import unpack
from tests.release.old_devices import boot_at, link, stop_reasons
from tests.support.paths import DATA
from tests.support.program import device, poll_until, run_cli
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

KILLED_S = 1_799_587_550
"""When `r1` was killed, in Unix time."""
POSES = {"r1": (-4, -3.5), "r2": (1, 3.5)}
REMAINING, DISMISSED, REMOVED = "1-cyqzrr", "1-mru6ir", "1-7n7zlt"


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.17.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


@pytest.fixture
async def rovers(folders, monkeypatch):
    """Both rovers, a minute after their end. They are not linked, and need no new `go`."""
    boot_at(KILLED_S + 60, monkeypatch)
    for config in folders.glob("r?.toml"):
        config.write_text(f"drive_alone = true\n{config.read_text()}")
    async with flockmq.Device(folders / "r1.toml") as r1, flockmq.Device(folders / "r2.toml") as r2:
        agents = [asyncio.create_task(stand(each)) for each in (r1, r2)]
        yield r1, r2
        for agent in agents:
            agent.cancel()


async def stand(rover):
    """Publish a rover's pose, and empty scans towards the wall behind its earlier view."""
    name = rover.node.device
    x, y = POSES[name]
    pose = {"x_m": x, "y_m": y, "heading_rad": 3.14, "battery_low": 0}
    while True:
        await rover.publish(f"flock/v1/swarm/sensor/{name}/pose", pose)
        await rover.publish("local/flockmq/scan/camera", [])
        await asyncio.sleep(0.2)


async def first(rover, topic, condition=bool):
    async with asyncio.timeout(DEADLINE_S), rover.messages(topic) as messages:
        async for message in messages:
            if condition(value := json.loads(message.payload)):
                return value
    raise AssertionError(topic)


def targets(rover):
    objects = rover.world.snapshot().floor("map").objects.values()
    return {each.id for each in objects if each.kind != "rover"}


async def test_removal_takes_a_target_off_the_map_of_the_rover_that_was_off(rovers):
    r1, r2 = rovers
    await until(lambda: targets(r2) == {REMAINING, DISMISSED, REMOVED}, "all targets")
    link(r1, r2)
    await until(lambda: targets(r1) == targets(r2) == {REMAINING, DISMISSED}, "the other targets")


async def test_model_keeps_its_ranges_its_target_and_the_lost_rover(rovers):
    result = await first(rovers[0], "flock/v1/swarm/inference/r1/drive")
    assert result["rows"]["litter"] == [REMAINING, None, None]
    assert result["rows"]["rovers"] == ["r2", None, None]
    ((speed, turn),) = result["outputs"]["command"]
    assert 0.125 <= speed <= 0.25
    assert 1.5 <= turn <= 1.75


async def test_ground_that_both_rovers_have_searched_stays_searched(rovers):
    """They had searched an eighth of the yard. The view of `r1` now has a hundredth of it."""
    await first(rovers[0], "local/flockmq/floor/map/search", lambda search: search["left"] < 0.88)


def test_stop_holds_until_a_go_lifts_it(folders):
    config = folders / "r1.toml"
    config.write_text(config.read_text().replace("state-r1", "stopped-r1"))
    with device(config, cwd=folders) as (_, plain, secured):
        assert "operator" in stop_reasons(plain)
        identity = "--identity", folders / "identity-desk"
        run_cli("swarm", "go", "-p", secured, *identity, "--within", 1)  # r2 cannot confirm it
        poll_until(lambda: stop_reasons(plain), lambda reasons: "operator" not in reasons)

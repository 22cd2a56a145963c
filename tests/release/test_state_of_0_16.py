"""Devices read the state that two rovers of release 0.16.0 left after `kill -9`.

- `my-swarm` is from `flockmq swarm new`. Its rovers have driven, and never got a stop or a `go`.
- `state-r2` has the shared obstacles `collected` and `remaining`, and a session `reader` for `orders/#`.
- `state-r1` was killed a few seconds later. A script has published `orders/1` there, and `collected` has been removed.
- `stopped-r1` is a later state of `r1`. Two operators have each sent a stop during a partition, which has healed.
"""

import asyncio

import aiomqtt
import pytest

import flockmq
from bench.common.archives import unpack
from tests.release.old_devices import boot_at, link, stop_reasons
from tests.support.paths import DATA
from tests.support.program import device, poll_until, run_cli
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow

KILLED_S = 1_799_437_247
"""When `r1` was killed, in Unix time."""


@pytest.fixture
def folders(tmp_path):
    unpack((DATA / "release-0.16.0" / "folders.tar.gz").read_bytes(), tmp_path)
    return tmp_path


@pytest.fixture
async def rovers(folders, monkeypatch):
    """Both rovers, which have booted a minute after their end, so that nothing has expired. They are not linked."""
    boot_at(KILLED_S + 60, monkeypatch)
    async with flockmq.Device(folders / "r1.toml") as r1, flockmq.Device(folders / "r2.toml") as r2:
        yield r1, r2


async def test_message_of_a_script_reaches_the_rover_that_was_off(rovers):
    r1, r2 = rovers
    async with aiomqtt.Client(
        "127.0.0.1", r2.port, identifier="reader", clean_session=False
    ) as reader:
        link(r1, r2)
        message = await asyncio.wait_for(anext(reader.messages), DEADLINE_S)
    assert (message.topic.value, message.payload) == ("orders/1", b"fetch")


async def test_removal_takes_an_obstacle_off_the_map_of_the_rover_that_was_off(rovers):
    def samples(rover):
        objects = rover.world.snapshot().floor("map").objects.values()
        return sorted(each.x_m for each in objects if each.kind == "sample")

    r1, r2 = rovers
    await until(lambda: samples(r2) == [30, 40], "both samples")
    link(r1, r2)
    await until(lambda: samples(r1) == samples(r2) == [40], "only the remaining sample")


def test_rover_that_has_driven_needs_no_first_go(folders):
    """Its model waits for a pose, since no agent runs."""
    config = folders / "r1.toml"
    config.write_text(f"drive_alone = true\n{config.read_text()}")
    with device(config, cwd=folders) as (_, plain, _):
        poll_until(lambda: stop_reasons(plain), lambda reasons: reasons.keys() <= {"model"})


def test_both_stops_hold_until_one_go_lifts_them(folders):
    config = folders / "r1.toml"
    config.write_text(config.read_text().replace("state-r1", "stopped-r1"))
    with device(config, cwd=folders) as (_, plain, secured):
        assert "operator" in stop_reasons(plain)
        identity = "--identity", folders / "identity-desk"
        run_cli("swarm", "go", "-p", secured, *identity, "--within", 1)  # r2 cannot confirm it
        poll_until(lambda: stop_reasons(plain), lambda reasons: "operator" not in reasons)

"""A device tells its mesh whether the fleet may have a release that takes no skips."""

import asyncio

import pytest

from flockmq import Device

pytestmark = [pytest.mark.virtual_time, pytest.mark.slow]


def device_in(folder, name, **tables):
    return Device({"device": name, "state": folder / name, "broker": {"port": 0}} | tables)


@pytest.mark.parametrize(("release", "is_kept"), [("0.6.0", True), ("0.7.0", False)])
async def test_obsolete_bundles_are_kept_for_an_earlier_or_unknown_release(
    tmp_path, monkeypatch, release, is_kept
):
    monkeypatch.setattr("flockmq_agent.fleet.telemetry.part.version", lambda: release)
    async with device_in(tmp_path, "hall") as hall:
        near = [{"name": "hall", "host": "127.0.0.1", "port": hall.port}]
        async with device_in(tmp_path, "robot", neighbour=near):
            await asyncio.sleep(12)
        await asyncio.sleep(60)
        assert hall.node._mesh._state.log.keeps_obsolete is is_kept
    async with device_in(tmp_path, "hall") as hall:
        await asyncio.sleep(3)
        assert hall.node._mesh._state.log.keeps_obsolete

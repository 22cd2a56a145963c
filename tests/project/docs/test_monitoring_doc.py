"""The device.toml files of docs/monitoring.md serve a page with readings."""

import re

import aiohttp

from flockmq_agent.core.config.device_config import load
from flockmq_agent.device import Device
from tests.support.paths import ROOT
from tests.support.waiting import until

PAGE = (ROOT / "docs" / "monitoring.md").read_text()
SENSES, PLANNED, PROXIED = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)


async def test_page_has_the_readings_of_the_sensor(tmp_path):
    path = tmp_path / "device.toml"
    path.write_text(SENSES.replace("[http]\n", "[http]\nport = 0\n[broker]\nport = 0\n"))

    async with Device(load(path)) as device:
        await until(lambda: device.world.snapshot().measurements, "a reading")
        address = device.report()["http"]["address"]
        async with aiohttp.ClientSession() as browser, browser.get(address) as answer:
            assert answer.status == 200
            assert "Readings" in await answer.text()


def test_page_behind_a_proxy_has_its_names(tmp_path):
    path = tmp_path / "device.toml"
    path.write_text(PROXIED)
    assert load(path).http.names == ("flock.example.org",)


def test_floor_plan_is_beside_its_configuration(tmp_path):
    path = tmp_path / "device.toml"
    path.write_text(SENSES + PLANNED)
    assert load(path).floor.plan.file == str(tmp_path / "hall.png")

"""A board's power from imitated files of hwmon, and the energy for a result."""

import asyncio

import pytest

from flockmq.features.power import hwmon
from flockmq.features.power.part import PowerPart
from flockmq.testing import LocalFleet, until
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL, Workbench
from tests.features.offloading.fleet import shown

INA226 = {"name": "ina226", "power1_input": 5_000_000, "curr1_input": 1_000, "in1_input": 5_000}
JETSON = {"name": "ina3221", "in1_label": "VDD_IN", "in1_input": 5_000, "curr1_input": 840}
JETSON |= {"in2_label": "VDD_SOC", "in2_input": 5_000, "curr2_input": 200}


def write_chip(folder, number, files):
    chip = folder / f"hwmon{number}"
    chip.mkdir(parents=True, exist_ok=True)
    for name, value in files.items():
        (chip / "new").write_text(f"{value}\n")
        (chip / "new").rename(chip / name)
    return chip


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(hwmon, "HWMON", tmp_path / "hwmon")
    return hwmon.HWMON


@pytest.mark.parametrize(
    ("chips", "watts"),
    [
        ([{"name": "cpu_thermal", "temp1_input": 40_000}, INA226], 5),
        ([JETSON, INA226], 4.2),
        ([{"name": "power_meter", "power1_average": 90_000_000}], 90),
        ([], None),
        ([{"name": "amdgpu", "power1_input": 9_000_000}], None),
        ([INA226, INA226], None),
        ([JETSON | {"in1_label": "VDD_GPU_SOC"}], None),
        *(([INA226 | {"power1_input": bad}], None) for bad in ("", 0, -5, "N/A", "9" * 400)),
    ],
)
def test_only_a_plausible_reading_of_the_whole_board_counts(folder, chips, watts):
    for number, files in enumerate(chips):
        write_chip(folder, number, files)
    sensor = hwmon.find_sensor(folder)
    assert (sensor and sensor.watts()) == pytest.approx(watts)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_five_watts_and_ten_results_a_second_are_500_mj(folder, monkeypatch):
    chip, now = write_chip(folder, 0, INA226), asyncio.get_running_loop().time
    monkeypatch.setattr(PowerPart, "_results", lambda _: int(10 * now()))
    async with LocalFleet() as fleet:
        pi = await fleet.add_device({"device": "pi"})
        await asyncio.sleep(40)
        assert pi.report()["power"]["result_mj"] == pytest.approx(500, abs=2)
        assert pi.world.resources("pi").power_w == 5

        monkeypatch.setattr(PowerPart, "_results", lambda _: 0)
        chip.rename(folder / "hwmon7")
        await asyncio.sleep(40)
        assert "power: 5 W, measured by ina226" in shown(pi)

        write_chip(folder, 7, {"power1_input": 0})
        await asyncio.sleep(10)
        assert "power" not in shown(pi)
        assert pi.world.resources("pi").power_w is None


@pytest.mark.slow
async def test_results_of_the_model_share_the_energy(folder, tmp_path, call):
    write_chip(folder, 0, INA226)
    workbench = Workbench(tmp_path, call)
    async with workbench.device(f'{MODEL}inputs.x = "sensor/pi/s/x"\n') as pi:
        await pi.publish(workbench.version(kinds.linear([[1]])))
        assert "mJ" not in shown(pi.device)
        await pi.ask({"x": 1})
        await until(lambda: "mJ a result with idle power" in shown(pi.device), "the next sample")

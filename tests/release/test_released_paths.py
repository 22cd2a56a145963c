"""The data files that released manuals and Compose files name are still at these paths."""

from importlib import import_module

import pytest

from tests.support.paths import AGENT


@pytest.mark.parametrize(
    "path",
    [
        "apps/hall/devices/robot-1.toml",
        "apps/hall/devices/speed-1/speed.tflite",
        "apps/traffic/city.png",
        "apps/traffic/models/forecaster-1/package.json",
        "apps/traffic/recordings/network.json",
    ],
)
def test_data_file_has_not_moved(path):
    assert (AGENT / path).is_file()


@pytest.mark.parametrize("name", ["city_map", "features", "forecast", "sensor"])
def test_data_folder_does_not_hide_the_aliases_of_its_former_modules(name):
    current = import_module(f"flockmq_agent.optional.junctions.{name}")
    assert import_module(f"flockmq_agent.apps.traffic.{name}") is current


@pytest.mark.parametrize(
    "package", ["flockmq_agent.apps.traffic", "flockmq.agent.traffic", "flockmq.agent.junctions"]
)
def test_summary_of_a_junction_imports_from_its_earlier_packages(package):
    summary = import_module(f"{package}.summary").summarise_junction({"vehicles": 3})
    assert summary == {"vehicles": 3, "standing": None}

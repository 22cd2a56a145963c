"""The data files that released manuals and Compose files name are still at these paths."""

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

"""No hour has two values, whenever a device is killed and whatever its clock does."""

import subprocess
import sys

import pytest

from tests.features.hourly_counts.kills import sent_values
from tests.support.paths import ROOT


@pytest.mark.long
@pytest.mark.parametrize("kills", [10, pytest.param(100, marks=pytest.mark.long)])
def test_no_hour_has_two_values(tmp_path, kills):
    command = [
        sys.executable,
        "-m",
        "tests.features.hourly_counts.kills",
        str(tmp_path),
        str(kills),
    ]
    subprocess.run(command, check=True, cwd=ROOT)
    values = sent_values(tmp_path)
    assert len(values) > kills
    assert all(len(set(each)) == 1 for each in values.values())

"""A device of the last release runs the versions that this code publishes, with and without output ranges."""

import pytest

from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL, Workbench
from tests.release.old_devices import old_device
from tests.support.releases import LAST
from tests.support.waiting import until

pytestmark = pytest.mark.slow
TABLES = f'{MODEL}inputs.x = "sensor/pi/s/x"\n'


async def test_old_device_runs_a_version_with_ranges(tmp_path, call):
    workbench, model = Workbench(tmp_path, call), kinds.doubling(kinds.FLOAT)
    free, clipped = workbench.version(model), workbench.version(model, "--range y=0:1")
    async with workbench.device(TABLES) as pi, old_device(LAST, tmp_path, TABLES, pi):

        def status():
            return pi.device.world.snapshot().model_status.get(("old", "m"))

        await pi.publish(free)
        await until(lambda: status() and status().state == "active", "the first version")
        assert not await pi.publish(clipped)
        expected = "active", clipped.version
        await until(lambda: (status().state, status().running) == expected, "the second version")

"""A whole device whose model reads the map answers each pose of its robot."""

import pytest

from tests.agent.inference.workbench import MODEL, Workbench
from tests.agent.models.follow import DENSE

ROBOT = '[floor]\npose = "pose"\n'
NEAREST = 'inputs.x = { nearest = 2, of = ["x", "y"] }\n'
WITH_POSE = 'inputs.x = [{ nearest = 1, of = ["x", "y", "present"] }, "sensor/pi/pose/x_m"]\n'


@pytest.mark.slow_cases
@pytest.mark.parametrize("inputs", [NEAREST, WITH_POSE, f"{WITH_POSE}queue = 8"])
async def test_each_pose_gives_one_result_with_its_id_and_shows_its_inputs(tmp_path, call, inputs):
    bench = Workbench(tmp_path, call)
    async with bench.device(ROBOT + MODEL + inputs) as pi:
        await pi.device.heartbeat("driver", timeout_s=600)
        await pi.device.report_obstacle("rock", "rock", 8, 1, ttl_s=600)
        assert not await pi.publish(bench.version(DENSE))
        ids = []
        async with pi.device.messages("local/flockmq/inputs") as shown:
            for number in range(5):
                pi.send(
                    {"x_m": number / 100, "y_m": 0, "heading_rad": 0, "id": number}, sensor="pose"
                )
                while number not in ids:
                    ids += [each["id"] for each in await pi.results(1) if "id" in each]
            while (run := (await anext(shown)).json()).get("id") != 4:
                pass

    assert ids == [0, 1, 2, 3, 4]
    assert run["inputs"]["x"]["rows"][0][:2] == pytest.approx([7.96, 1], abs=0.2)

"""The page gives the cause for which a robot has no pose."""

import pytest

from flockmq.testing import LocalFleet
from tests.features.hall.commands.robots import settings, version
from tests.features.http.page.pages import WHOLE_PAGE

pytestmark = pytest.mark.slow
pytest.importorskip("onnxruntime", reason="the model runs on ONNX Runtime")


def test_robot_with_the_right_key_says_why_it_has_no_pose(in_browser, tmp_path):
    model = settings(tmp_path)["model"] | {"inputs": {"x": ["floor/hall/nearest.distance_m"]}}
    floor = {"frame": "hall", "pose": "pose"}
    config = {"device": "r1", "http": {"port": 0}, "floor": floor, "model": model}
    manifest = version(tmp_path, 1)

    async def story(page):
        async with LocalFleet() as fleet:
            robot = await fleet.add_device(config)
            await robot.publish_model(manifest)
            await page.goto(robot.report()["http"]["address"])
            reason = page.get_by_text("no current pose").first
            assert "none has arrived yet" in await reason.text_content()
            pose = '{"x_m": 1, "y_m": 1, "heading_rad": 0}'
            await robot.publish("flock/v1/home/sensor/r1/pose", pose)
            reason = page.get_by_text("no current pose, since the last one is too old").first
            assert "[floor]" not in await reason.text_content()

    in_browser(story, viewport=WHOLE_PAGE)

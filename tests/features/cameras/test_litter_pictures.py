"""The whole way on rendered frames: camera, detector, target, claim, motors and removal, with a real agent."""

import os
import pickle
import sys
import time
from functools import partial

import numpy as np
import pytest

from flockmq.features.cameras import sensor
from flockmq.features.cameras.detection import shared_worker
from flockmq_agent.engine.edge_tpu.runner import EdgeTpuPreference
from tests.agent.inference.workbench import MODEL, Workbench
from tests.features.cameras import litter
from tests.features.cameras.scripted import Scripted, endless
from tests.support.paths import IMPORT_PATH
from tests.support.program import started
from tests.support.waiting import until

pytest.importorskip("cv2")
onnx = pytest.importorskip("onnx")

pytestmark = pytest.mark.slow

ROVER = f"""
[floor]
pose = "pose"
remember = ["can", "bottle"]

{MODEL}
inputs.litter = {{ nearest = 1, kinds = ["can", "bottle"], of = ["x", "y", "mine"], skip_taken = true }}

[[sensor]]
name = "front"
source = 0
model = "detect.tflite"
format = "yolo-end2end"
labels = "litter.txt"
{"".join(f"{key} = {value}{os.linesep}" for key, value in litter.CAMERA.items())}
"""
DRIVE = f"""
<ir_version: 8, opset_import: ["": 13]>
m (float[1,3] litter) => (float[1,2] command, float[1,1] miss_m)
<float[3,2] gains = {{1.5, 0, 0, 4, {-1.5 * litter.GRIPPER_M}, 0}}, float low = {{-0.4}}, float high = {{0.4}},
 float[1,3] grasp = {{{litter.GRIPPER_M}, 0, 1}}, int64[1] last = {{2}}>
{{
    mine = Gather <axis = 1> (litter, last)
    wish = MatMul(litter, gains)
    limited = Clip(wish, low, high)
    command = Mul(limited, mine)
    off = Sub(litter, grasp)
    miss_m = ReduceL2 <axes = [1]> (off)
}}
"""
"""The rover drives only to a target that it holds."""
AGENT = """
from rover_control import Agent, run

class Collector(Agent):
    def act(self, result, report):
        self.claim = result.rows["litter"][0]
        if self.claim is None:
            self.rover.drive(-0.2 * (self.rover.yard.pose[0] > 0), 0)  # back, in case a pause has made it miss
            return
        self.rover.drive(*result.outputs["command"])
        if result.outputs["miss_m"] < 0.03:
            self.rover.pick()
            report.remove_obstacle(self.claim)

run(Collector)
"""
HARDWARE = """
import pickle
from pathlib import Path

class Rover:
    def __init__(self, name):
        self.yard = pickle.loads(Path("yard").read_bytes())
        self.pick = self.yard.pick

    def drive(self, *command):
        self.yard.command = command

    def stop(self):
        self.drive(0, 0)

    def pose(self):
        self.yard.step(0.1)  # so the yard pauses when this process does
        Path("next").write_bytes(pickle.dumps(self.yard))
        Path("next").replace("yard")
        return dict(zip(("x_m", "y_m", "heading_rad"), self.yard.pose))
"""


@pytest.mark.long_cases
@pytest.mark.parametrize("runs_on", ["CPU", "Edge TPU"])
async def test_rover_collects_what_its_own_camera_finds(
    tmp_path, call, request, monkeypatch, runs_on
):
    start = litter.Yard([litter.Piece("can", 0.8, 0.15), litter.Piece("bottle", 1.4, 0, 0.2)])
    files = {
        "agent.py": AGENT,
        "hardware.py": HARDWARE,
        "litter.txt": "can\nbottle",
        "rover.toml": "",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "yard").write_bytes(pickle.dumps(start))
    (tmp_path / "detect.tflite").write_bytes(litter.detector())
    tables, noise = ROVER, np.random.default_rng(0)
    if runs_on == "Edge TPU":
        preference = partial(EdgeTpuPreference, library=request.getfixturevalue("tpu").library)
        monkeypatch.setattr(shared_worker, "EdgeTpuPreference", preference)
        (tmp_path / "compiled.tflite").write_bytes(litter.detector(compiled=True))
        tables += 'edge_tpu_model = "compiled.tflite"'

    def yard():
        return pickle.loads((tmp_path / "yard").read_bytes())

    def look():
        time.sleep(0.1)  # the interval between frames
        return yard().frame(noise)

    def open_source(*_, **__):
        source = Scripted(endless(look)).open()
        source.aspect = litter.WIDTH / litter.HEIGHT
        return source

    monkeypatch.setattr(sensor, "opener_for", lambda _: open_source)
    workbench = Workbench(tmp_path, call)
    draft = workbench.version(onnx.parser.parse_model(DRIVE).SerializeToString())
    async with workbench.device(tables, top='swarm = "."') as pi:
        assert not await pi.publish(draft)
        camera, world = pi.device._context.sensors["front"], pi.device.world
        command = [sys.executable, "agent.py", "pi", str(pi.device.node.port)]
        with started(command, cwd=tmp_path, env=os.environ | {"PYTHONPATH": IMPORT_PATH}):
            await until(lambda: not yard().pieces, "both pieces in the gripper")
            await until(lambda: not world.floor("map").landmarks, "their removal")
        assert ("libedgetpu" in camera.report().runs_on) == (runs_on == "Edge TPU")

"""CONTRIBUTING.md's recipe "Add a runtime", followed in a copy of the code: one module and one row."""

import json
import shutil
from pathlib import Path

import pytest

import flockmq_agent
from flockmq_agent.engine.model_kinds import Kind
from tests.agent.inference import model_kinds as kinds
from tests.project.docs.pages import blocks, edit, running_on, wait_for
from tests.support.networks import two_machines

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not Kind.ONNX.is_installed, reason="no ONNX Runtime"),
    pytest.mark.skipif(shutil.which("ip") is None, reason="no iproute2"),
]

MATRIX = [[2, 0], [0, 3]]
DEVICE = 'device = "pi"\n[model]\nname = "m"\nunsigned = true\ninputs.x = ["count/a", "count/b"]\n'


def follow_recipe(machine):
    code = machine.folder / "code"
    shutil.copytree(Path(flockmq_agent.__file__).parent, code / "flockmq_agent")
    engine = code / "flockmq_agent" / "engine"
    shutil.copy(Path(__file__).with_name("toy_runtime.py"), engine / "runtimes" / "toy.py")
    (row,) = blocks("CONTRIBUTING.md", "Add a runtime")
    edit(engine / "model_kinds.py", "    EDGETPU = ", f"    {row.text}    EDGETPU = ")
    (code / "toylib.py").touch()
    machine.options["env"]["PYTHONPATH"] = str(code)


@pytest.mark.long
def test_new_runtime_is_packed_rolled_out_run_and_shown_and_falls_back_to_the_cpu(tmp_path):
    with two_machines(tmp_path) as (machine, _):
        follow_recipe(machine)
        (machine.folder / "device.toml").write_text(DEVICE)
        (machine.folder / "m.onnx").write_bytes(kinds.linear(MATRIX))
        (machine.folder / "m.toy").write_text(f"TOY1{json.dumps(MATRIX)}")
        packed = machine.shell(
            "flockmq model pack m.onnx m.toy --name m --version 1 --task t -o m-1"
        )
        assert "toy: 20 bytes, chunks: 1, the sample's output is off by 0" in packed

        def check_runs_in(runtime):
            wait_for(
                machine, "flockmq sub -C 1 flock/v1/home/inference/pi/m", '"scores":[[8.0,0.0]]'
            )
            wait_for(machine, "flockmq status || true", f"inference: {runtime}")

        with running_on(machine, "flockmq run"):
            machine.shell("flockmq model publish m-1 --wait-for 1")
            machine.shell("flockmq pub local/flockmq/count/a/add 4")
            check_runs_in("toy-runtime")
        machine.options["env"]["TOY_IS_UNPLUGGED"] = "1"
        with running_on(machine, "flockmq run") as log:
            check_runs_in("onnxruntime")
            assert "the Toy is not used: no toy is plugged in" in log()

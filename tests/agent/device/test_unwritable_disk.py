"""What a device did before its disk became full or read-only goes on, also after a restart, and recovers by itself."""

import json

import pytest

from flockmq_agent.engine.model_kinds import Kind
from tests.support.program import PROGRAM, device, output_of, poll_until, report, run_cli
from tests.support.small_disk import small_disk

pytest.importorskip("onnx", reason="the model is built with onnx")
if not Kind.ONNX.is_installed:
    pytest.skip("no ONNX Runtime", allow_module_level=True)

from tests.features.learning import fleets

TOML = """
device = "pump"
site = "plant"
[broker]
port = 0
[model]
name = "motion"
features = "flockmq_agent.inference.local.field_inputs:make"
directory = "models"
unsigned = true
options = { inputs = { window = ["sensor/pump/motor/window"] } }
[learn]
[history]
[[rule]]
name = "hot"
when = "sensor/pump/motor/celsius"
above = 90
publish = [{ topic = "home/fan", on = "ON", off = "OFF" }]
[[hourly]]
name = "starts"
count = "sensor/pump/motor/starts"
"""
REASONS = {"full": "No space left on device", "read-only": "Read-only file system"}


class Pump:
    """A running device with a model, which the test reaches at its port."""

    def __init__(self, port):
        self.port = port
        self.starts = 0

    def measure(self, kind, celsius=20):
        """Let its motor shake like a tool, and return the label that the device gives that."""
        self.starts += 1
        message = {"window": fleets.SHAKES[kind], "celsius": celsius, "starts": self.starts}
        topic = "flock/v1/plant/sensor/pump/motor"
        output_of("pub", "-p", self.port, topic, json.dumps(message), "-q", 0)
        return self.labels()["now"]

    def labels(self):
        return json.loads(output_of("model", "labels", "-p", self.port, "--json"))

    def teach(self, label):
        return run_cli("model", "teach", label, "-p", self.port)

    def works(self):
        """Check that model, lessons and rule go on."""
        poll_until(lambda: self.measure("drill", celsius=95), lambda now: now == "drill")
        poll_until(self.alerts, lambda on: on == 1)
        self.measure("drill", celsius=20)
        poll_until(self.alerts, lambda on: on == 0)

    def alerts(self):
        return report(self.port)["rules"]["hot"]["on"]

    def problems(self):
        """Return what its report says about the disk."""
        told = report(self.port)
        return [
            told["store_problem"],
            told["history"]["problem"],
            told["hourly"]["problem"],
            *(model["reason"] for model in told["models"].values()),
            told["learning"]["problem"],
        ]


@pytest.mark.long
@pytest.mark.parametrize(
    ("how", "when"),
    [
        ("full", "while it runs"),
        pytest.param("read-only", "before its start", marks=pytest.mark.long),
        pytest.param("full", "before its start", marks=pytest.mark.long),
        pytest.param("read-only", "while it runs", marks=pytest.mark.long),
    ],
)
def test_device_goes_on_and_recovers(tmp_path, how, when):
    fleets.packed(tmp_path / "models")
    (tmp_path / "device.toml").write_text(TOML)
    with small_disk(tmp_path / "state") as disk:

        def running():
            return device(tmp_path / "device.toml", program=[*disk.command, *PROGRAM], cwd=tmp_path)

        def check(pump):
            poll_until(pump.problems, lambda problems: REASONS[how] in problems[0])
            pump.works()
            refused = pump.teach("saw")
            assert (refused.code, REASONS[how] in refused.err) == (2, True)
            disk.mend()
            poll_until(pump.problems, lambda problems: not any(problems))
            pump.works()
            assert pump.teach("off").code == 0

        with running() as (_, port, _):
            pump = Pump(port)
            output_of("model", "publish", tmp_path / "models" / "motion-1", "-p", port)
            poll_until(pump.labels, lambda known: known["version"])
            pump.measure("drill")
            poll_until(lambda: pump.teach("drill"), lambda done: not done.code)
            if when == "while it runs":
                disk.spoil(how)
                check(pump)
        if when == "before its start":
            disk.spoil(how)
            with running() as (_, port, _):
                check(Pump(port))
        with running() as (_, port, _):
            pump = Pump(port)
            pump.works()
            assert [each["label"] for each in pump.labels()["labels"]] == ["drill", "off"]

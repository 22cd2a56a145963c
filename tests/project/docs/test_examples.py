"""The examples that ship with flockmq."""

import asyncio
import io
import json
import shutil
import struct
import time

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq.cli.connection.connect import Target
from flockmq.device import Device
from flockmq.examples.occupancy_features import OccupancyFeatures
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.models.manifest import encode_manifest, manifest_from_draft
from flockmq_agent.models.packages.package import read_package
from flockmq_broker.security.signing.model_envelope import write_envelope
from tests.support.paths import DATA
from tests.support.program import device as running_device
from tests.support.program import output_of, poll_until
from tests.support.waiting import until

MODEL = DATA / "models" / "dense.tflite"  # takes (1, 4), gives (1, 3)

PARKING_LOT = """\
device = "lot-1"
[broker]
port = 0
[sensor]
factory = "flockmq.examples.parking_sensor:make"
[model]
name = "occupancy"
features = "flockmq.examples.occupancy_features:make"
unsigned = true
"""
LIFE = """\
model pack occupancy.tflite --name occupancy --version 1 --task fullness -o occupancy-1
model verify occupancy-1
model publish occupancy-1 --wait-for 1
model pack tuned.tflite --name occupancy --version 2 --task fullness --base occupancy-1 -o occupancy-2
model publish occupancy-2 --canary-share 0.2 --health-window 1 --error-share 0.01
model status occupancy --wait-for 1
model list
model history
model rollback occupancy
model key --rotate
"""
COMMANDS = [line.split() for line in LIFE.splitlines()]


def prepare(directory):
    (directory / "device.toml").write_text(PARKING_LOT)
    shutil.copy(MODEL, directory / "occupancy.tflite")


@pytest.mark.parametrize(
    ("module", "readings"),
    [
        (
            "robot",
            {"pose": {"x_m", "y_m", "heading_deg"}, "battery": {"charge_percent", "charging"}},
        ),
        ("gas_detector", {"methane": {"ppm", "alarm"}}),
    ],
)
async def test_example_sensor_shares_its_readings(tmp_path, module, readings):
    path = tmp_path / "device.toml"
    path.write_text(
        'device = "one"\nsite = "plant"\n[broker]\nport = 0\n'
        f'[sensor]\nfactory = "flockmq.examples.{module}:make"\noptions = {{ period_s = 0.02 }}\n'
    )

    device = Device(load(path))
    await device.start()
    world = device.world.snapshot
    await until(lambda: len(world().all_readings) == len(readings), "readings")
    await until(lambda: world().obstacles, "an obstacle")
    seen = world()
    await device.stop()
    assert {name: set(heard.message) for (_, name), heard in seen.all_readings.items()} == readings
    ((_, obstacle),) = seen.obstacles
    assert obstacle == {"robot": "crate-1", "gas_detector": "leak"}[module]


def command(name):
    """The first such command of a version's life, without the program."""
    return next(each for each in COMMANDS if each[:2] == name.split())


def pack(directory):
    return output_of(*command("model pack"), cwd=directory)


@pytest.mark.slow
def test_own_sensor_and_model_run_on_a_device(tmp_path):
    prepare(tmp_path)
    assert "input x: (1, 4) float32\noutput y: (1, 3) float32\n" in pack(tmp_path)
    heard = {}

    async def story():
        device = Device(load(tmp_path / "device.toml"))
        device.node.subscribe(lambda batch: heard.update({m.topic: m.payload for m in batch}))
        await device.start()
        arguments = (*command("model publish"), "-p", device.node.port)
        said = await asyncio.to_thread(output_of, *arguments, cwd=tmp_path)
        assert "unsigned = true" in said
        assert "occupancy version 1 is current at site home, counter 1" in said
        inference = "flock/v1/home/inference/lot-1/occupancy"
        obstacle = "flock/v1/home/obstacle/lot-1/row-0"
        await until(lambda: {inference, obstacle} <= heard.keys(), "an inference and an obstacle")
        result = json.loads(heard[inference])
        assert result["version"] == "1"
        assert len(result["forecast"]) == 3
        assert json.loads(heard["flock/v1/home/sensor/lot-1/junction"])["standing"]
        told = "flock/v1/home/model-status/lot-1/occupancy"
        await until(lambda: json.loads(heard[told])["state"] == "active", "the status")
        assert json.loads(heard[told])["running"] == "1"
        shown = await asyncio.to_thread(output_of, "model", "status", "-p", device.node.port)
        assert shown.split()[-5:] == ["lot-1", "occupancy", "1", "1", "active"]
        await device.stop()

    asyncio.run(story())


def unsigned(draft, counter):
    """What a device without identity takes from anybody."""
    now_ms = time.time_ns() // 1_000_000
    made = {"counter": counter, "made_ms": now_ms, "expires_ms": now_ms + 60_000}
    return write_envelope(encode_manifest(manifest_from_draft(draft, site="home", **made)))


@pytest.mark.long
def test_example_model_goes_through_the_life_of_a_version(tmp_path, monkeypatch):
    """Packed from a file, published from a desk, tuned, published as a delta with canaries, rolled back."""
    monkeypatch.chdir(tmp_path)
    prepare(tmp_path)
    tuned = bytearray(MODEL.read_bytes())
    at = tuned.index(struct.pack("<f", -0.5))
    tuned[at : at + 4] = struct.pack("<f", -0.75)
    (tmp_path / "tuned.tflite").write_bytes(tuned)
    for arguments in (
        ("init", "town"),
        ("issue", "lot-1"),
        ("issue", "desk", "--role", "operator"),
    ):
        output_of("fleet", *arguments)
    text = (tmp_path / "device.toml").read_text().replace("unsigned = true", "unsigned = false")
    text += '[tls]\nidentity = "identity-lot-1"\nhost = "127.0.0.1"\nport = 0\n'
    (tmp_path / "device.toml").write_text(text)
    said = {}
    with running_device(tmp_path / "device.toml", cwd=tmp_path) as (_, plain, secured):
        with monkeypatch.context() as desk:
            desk.setenv("FLOCKMQ_IDENTITY", "identity-desk")
            desk.setenv("FLOCKMQ_PORT", str(secured))
            for arguments in COMMANDS:
                said.setdefault(arguments[1], []).append(output_of(*arguments))
        poll_until(
            lambda: output_of("model", "status", "-p", plain),
            lambda shown: shown.splitlines()[1].split()[2:5] == ["1", "1", "active"],
        )
        manifest = heard_manifest(plain)
    assert "uploaded 516 bytes to lot-1\n" in said["publish"][0]
    assert "delta from version 1, tflite: " in said["pack"][1]
    assert "counter 2" in said["publish"][1]
    assert manifest["counter"] == 3
    assert "version 1 is current at site home, counter 3" in said["rollback"][0]
    assert said["key"][0].count("model key ") == 1


def heard_manifest(port):
    told = asyncio.run(fetch_retained(Target("127.0.0.1", port), ["flock/v1/home/model/occupancy"]))
    (payload,) = told.retained.values()
    return json.loads(payload)["manifest"]


def shown(report):
    out = io.StringIO()
    render(msgspec.convert(report, DeviceReport), Console(file=out, width=300))
    return out.getvalue()


@pytest.mark.slow
def test_state_that_is_too_old_is_not_decided_on_until_it_is_fresh_again(tmp_path, monkeypatch):
    prepare(tmp_path)
    pack(tmp_path)
    path = tmp_path / "device.toml"
    path.write_text(
        path.read_text() + 'directory = "."\nstate_age_max_ms = 50\ndeadline_ms = 60000\n'
    )
    draft = read_package(tmp_path / "occupancy-1").draft
    inferences = []
    age_ns = [50_000_001]
    monkeypatch.setattr(OccupancyFeatures, "state_age_ns", lambda _: age_ns[0])

    async def story():
        device = Device(load(path))
        device.node.subscribe(
            lambda batch: inferences.extend(m for m in batch if "/inference/" in m.topic)
        )
        await device.start()
        await device.publish_model(unsigned(draft, 1))
        await until(lambda: device.report()["worker"].get("stale", 0) >= 2, "it is counted")
        assert inferences == []
        text = shown(device.report())
        assert " with inputs older than 50 ms" in text
        assert " 0 later than 60000 ms," in text
        assert "without a result: the state of other devices is older than 50 ms" in text
        age_ns[0] = 50_000_000
        await until(lambda: inferences, "it decides again")
        assert device.report()["worker"]["failed"] == 0
        await device.stop()

    asyncio.run(story())

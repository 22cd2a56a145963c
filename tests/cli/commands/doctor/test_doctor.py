"""`flockmq doctor`: what it says of device.toml, and of a running device."""

import asyncio
import re
import socket

import msgspec
import pytest

from flockmq.cli.commands.doctor import device_toml as checks
from flockmq.cli.commands.doctor.device_toml import check_device_toml
from flockmq.device import Device
from flockmq_agent.contract.local_topics import STATUS_TOPIC
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.reports.fields import DeviceReport
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import Role
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.paths import DATA
from tests.support.ports import free_ports
from tests.support.program import device_toml, member_toml, output_of, run_cli
from tests.support.waiting import until

MODELS = DATA / "models"
SENSOR = """
class Sensor:
    ttl_ms = 1_000

    async def observations(self):
        raise OSError("no such port")
        yield

def make(device, options):
    return Sensor()
"""


@pytest.mark.slow
def test_failed_sensor_of_a_running_device_is_shown(tmp_path, monkeypatch):
    (tmp_path / "failing_sensor.py").write_text(SENSOR)
    monkeypatch.syspath_prepend(str(tmp_path))
    rule = '[[rule]]\nname = "gas"\nwhen = "sensor/+/+/ppm"\nabove = 1\n'
    path = device_toml(tmp_path, f'[sensor]\nfactory = "failing_sensor:make"\n{rule}')
    path.write_text(path.read_text().replace("port = 0", f"port = {free_ports(1)}"))

    def found():
        return {finding.what: finding for finding in check_device_toml(path)}

    async def story():
        device = Device(load(path))
        await device.start()
        shown = device.node.ingress.retained_matching
        await until(
            lambda: any(b"no such port" in report for _, report, _ in shown(STATUS_TOPIC)),
            "the failure",
        )
        findings = await asyncio.to_thread(found)
        await device.stop()
        return findings

    findings = asyncio.run(story())
    assert any(what.startswith("lot-1 is running, up ") for what in findings)
    failed = findings["lot-1: sensor is silent"]
    assert (failed.state, failed.advice.partition(";")[0]) == ("warn", "OSError: no such port")
    assert not any(what.startswith("port ") for what in findings)
    assert any(what.endswith(" is free") for what in found())


def test_missing_authority_of_a_webhook_is_named(tmp_path):
    rule = 'when = "sensor/+/+/ppm"\nabove = 1\nwebhook = "https://127.0.0.1/x"\nca_file = "no.pem"'
    path = device_toml(tmp_path, f'[[rule]]\nname = "gas"\n{rule}\n')
    (found,) = (each.what for each in check_device_toml(path) if each.what.startswith("rule gas"))
    assert "no.pem cannot be read" in found


def test_sensor_that_the_running_device_uses_does_not_count_as_wrong(tmp_path, monkeypatch):
    (tmp_path / "busy_sensor.py").write_text(
        "def make(device, options):\n    raise OSError('Device or resource busy')\n"
    )
    monkeypatch.syspath_prepend(str(tmp_path))
    path = device_toml(tmp_path, '[sensor]\nfactory = "busy_sensor:make"\n')
    with socket.create_server(("127.0.0.1", 0)) as device:  # one that requires a login
        port = device.getsockname()[1]
        path.write_text(path.read_text().replace("port = 0", f"port = {port}"))
        monkeypatch.setattr(checks, "_fetch_own_report", lambda _: None)
        running = list(check_device_toml(path))
    stopped = list(check_device_toml(path))
    (found,) = (each for each in running if "busy" in each.what)
    assert (found.state, found.what[:31]) == ("warn", "sensor cannot be checked now: f")
    assert "running device uses its camera or port" in found.advice
    assert [each.state for each in stopped if "busy" in each.what] == ["missing"]


def test_devices_that_do_not_help_are_shown(tmp_path, monkeypatch):
    asks = {
        "small": {"devices": {"b": 3.0}, "why_not": "this device needs 1.0 ms, and b 3.0 ms"},
        "large": {"why_not": "no device shares it"},
        "other": {"devices": {"b": 3.0}},
    }
    helpers = {"c": {"left_alone_s": 9, "reason": "no answer within 50 ms"}}
    report = {"device": "lot-1", "incarnation": 1, "uptime_s": 1.0}
    report["together"] = {"asks": asks, "helpers": helpers}
    running = msgspec.convert(report, DeviceReport)
    monkeypatch.setattr(checks, "_fetch_own_report", lambda _: running)
    found = list(check_device_toml(device_toml(tmp_path)))
    assert [tuple(finding) for finding in found[2:6]] == [
        ("ok", "no other device helps with small", "this device needs 1.0 ms, and b 3.0 ms"),
        ("warn", "no other device helps with large", "no device shares it"),
        ("ok", "b can help with other", ""),
        ("warn", "c gets no inference requests for the next 9 s", "no answer within 50 ms"),
    ]


def test_privacy_budget_that_is_too_small_is_shown(tmp_path):
    path = device_toml(tmp_path, "[ask.privacy]\nepsilon = 5\nepsilon_per_day = 1\n")
    (found,) = (f for f in check_device_toml(path) if "epsilon_per_day" in f.advice)
    assert (found.state, found.what) == ("warn", "no other device will help with inference")


@pytest.mark.slow
def test_operator_of_the_page_is_checked(tmp_path):
    fleet = FleetIdentities(tmp_path, now_ms=wall_ms())
    fleet.join("lot-1").rename(tmp_path / "identity-lot-1")
    fleet.join("desk", Role.OPERATOR)
    path = member_toml(tmp_path, "lot-1")
    with path.open("a") as file:
        file.write('[http]\nport = 0\noperator = "desk"\n')

    def found():
        return next(f for f in check_device_toml(path) if f.what.startswith("operator in [http]"))

    assert (found().state, found().what.split(",")[0]) == ("ok", "operator in [http]: desk")
    (tmp_path / "desk" / "own.key").chmod(0o644)
    assert found().state == "warn"
    assert "own.key" in found().what


def test_doctor_checks_device_toml(tmp_path):
    shown = output_of("doctor", "--config", device_toml(tmp_path))
    assert "device lot-1 of site town" in shown
    assert "TFLite runtime: " in shown
    broken = run_cli("doctor", "--config", device_toml(tmp_path, "prot = 1"))
    assert broken.code == 1
    assert "did you mean" in broken.out


def test_doctor_names_damaged_state_files(tmp_path):
    state = tmp_path / "state" / "lot-1"
    state.mkdir(parents=True)
    (state / "mesh.sqlite.damaged-1").touch()
    shown = output_of("doctor", "--config", device_toml(tmp_path))
    assert re.search(r"warn  damaged files are kept in .*lot-1: mesh.sqlite.damaged-1", shown)


AT_A_JUNCTION = "options = { junction = 'j-1-1' }"


def test_doctor_checks_the_models(tmp_path):
    shown = output_of("doctor", "--config", device_toml(tmp_path, f"[model]\n{AT_A_JUNCTION}"))
    assert re.search(r"ok  models: forecaster 1, forecaster 2", shown)
    empty = f"[model]\ndirectory = 'none'\n{AT_A_JUNCTION}"
    shown = output_of("doctor", "--config", device_toml(tmp_path, empty))
    assert re.search(r"warn  models: none here\n.*none contains no model package", shown)


def test_doctor_checks_the_factories_of_sensor_and_features(tmp_path):
    text = f"[sensor]\n{AT_A_JUNCTION}\n[model]\n{AT_A_JUNCTION}"
    shown = output_of("doctor", "--config", device_toml(tmp_path, text))
    assert re.search(
        r"ok  sensor: flockmq_agent.apps.traffic.sensor:make\n +ok  features: flockmq_agent.apps.traffic.forecast",
        shown,
    )
    elsewhere = run_cli("doctor", "--config", device_toml(tmp_path, "[sensor]"))
    assert elsewhere.code == 1
    assert re.search(r"missing  sensor: there is no trace .*; set junction in", elsewhere.out)
    (tmp_path / "my_lamp.py").write_text("def make(device, options):\n    return options['x']\n")
    named = "[sensor]\nfactory = 'my_lamp:make'\n[model]\nfeatures = 'my_lamp:mak'"
    broken = run_cli("doctor", "--config", device_toml(tmp_path, named))
    assert broken.code == 1
    assert re.search(r"missing  sensor: factory my_lamp:make: it raised KeyError: 'x'", broken.out)
    assert re.search(r"missing  features: factory my_lamp:mak: .* no callable mak", broken.out)


@pytest.mark.slow
def test_doctor_loads_the_model_of_a_camera(tmp_path):
    pytest.importorskip("cv2")
    (tmp_path / "clip.mp4").touch()
    camera = "[sensor]\nfactory = 'flockmq_agent.sensors.camera.sensor:make'\n"
    camera += "options = {{ source = 'clip.mp4', model = '{}' }}"
    for model, result in (
        ("detector", "ok  sensor: flockmq_agent.sensors.camera.sensor:make"),
        (
            "dense",
            r"missing  sensor: the model .*dense.tflite takes \(1, 4\) .*; an SSD takes",
        ),
    ):
        text = camera.format(MODELS / f"{model}.tflite")
        assert re.search(result, run_cli("doctor", "--config", device_toml(tmp_path, text)).out)


@pytest.mark.slow
def test_doctor_checks_discovery(tmp_path):
    shown = output_of("doctor", "--config", device_toml(tmp_path))
    assert "topology static: 0 configured, 0 seeds, mDNS off" in shown
    assert "mDNS c" not in shown
    path = device_toml(tmp_path, "[[neighbour]]\nname = 'b'\nhost = 'localhost'\nport = 1901")
    path.write_text(path.read_text().replace("port = 0", "port = 1901"))
    shown = output_of("doctor", "--config", path)
    assert "warn  [[neighbour]] b is this device itself (port in [broker])" in shown
    shown = run_cli("doctor", "--config", device_toml(tmp_path, "[discovery]\nmdns = true")).out
    assert "topology nearest: 0 configured, 0 seeds, mDNS on" in shown
    assert re.search("mDNS can be sent from 127.0.0.1|mDNS cannot be used on 127.0.0.1", shown)
    nowhere = "host = '::1'\n[discovery]\nmdns = true"
    shown = run_cli("doctor", "--config", device_toml(tmp_path, nowhere)).out
    assert re.search("mDNS cannot be used on ::1: .*\n.*set seeds", shown)


def test_answer_comes_first_and_the_device_toml_here_is_checked(tmp_path):
    device_toml(tmp_path)
    assert output_of("doctor", cwd=tmp_path).startswith("A device can work here")
    device_toml(tmp_path, "prot = 1")
    code, shown, _ = run_cli("doctor", cwd=tmp_path)
    answer, worst, *_ = shown.splitlines()
    assert (code, worst.split()[0]) == (1, "missing")
    assert answer.startswith("A device cannot work here: 1 problem")

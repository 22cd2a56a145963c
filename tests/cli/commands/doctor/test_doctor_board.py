"""`flockmq doctor` on a board: its Edge TPU, its Wi-Fi and its file systems."""

import json
import os
import shutil

import pytest

from flockmq.cli.commands.doctor import (
    checks,
    state_folder,
    wifi,
)
from flockmq.cli.commands.doctor import (
    device_toml as config_checks,
)
from flockmq.cli.commands.doctor.edge_tpu import check_edge_tpus
from flockmq_agent.core.reports.fields import DeviceReport, SensorState
from flockmq_agent.engine.runtimes.edgetpu import explain_crash
from tests.support.paths import DATA
from tests.support.program import device_toml, run_cli

MODELS = DATA / "models"
COMPILED = MODELS / "detector_edgetpu.tflite"


@pytest.fixture
def system_program(tmp_path, monkeypatch):
    """Return a function that installs a program which prints a text."""
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)

    def install(name, text):
        (tmp_path / name).write_text(f"#!/bin/sh\necho '{text}'\n")
        (tmp_path / name).chmod(0o755)

    return install


@pytest.fixture
def trial(tpu, tmp_path, monkeypatch):
    """Return a function that runs `doctor --accelerator`, and returns its exit status and its findings as lines."""
    monkeypatch.setattr(checks, "LIBRARY", tpu.library)

    def run(*arguments):
        result = run_cli("doctor", "--accelerator", "--json", *arguments, cwd=tmp_path)
        findings = json.loads(result.out)["findings"]
        return result.code, "\n".join(": ".join(each.values()) for each in findings)

    return run


@pytest.mark.slow
def test_model_of_a_camera_is_timed_on_the_edge_tpu_and_on_the_processor(trial, tmp_path):
    camera = f'source = 0\nmodel = "{MODELS}/detector.tflite"\nedge_tpu_model = "{COMPILED}"'
    code, told = trial("--config", device_toml(tmp_path, f"[sensor]\n{camera}\n"))
    assert code == 0
    assert "ok: Edge TPU USB 2-1, connected at 5000 Mbit/s" in told
    assert "ok: running detector_edgetpu.tflite on USB 2-1 takes " in told
    assert "and on one CPU core " in told


@pytest.mark.slow
def test_trial_without_a_compiled_model_says_so(trial):
    code, told = trial()
    assert (code, "warn: no compiled model was run" in told) == (0, True)


@pytest.mark.parametrize(
    ("wrong", "remedy"),
    [("old", "install libedgetpu1-std"), ("refusing", "power supply"), ("failing", "failed")],
)
def test_trial_names_the_remedy(trial, tpu, tmp_path, wrong, remedy):
    (tpu.folder / wrong).touch()
    code, told = trial("--model", shutil.copy(COMPILED, tmp_path))
    assert (code, remedy in told) == (1, True)


def test_trial_refuses_a_model_that_is_missing_or_not_compiled(trial):
    assert "is not compiled for an Edge TPU" in trial("--model", MODELS / "dense.tflite")[1]
    assert "none.tflite cannot be read" in trial("--model", "none.tflite")[1]


def test_trial_leaves_an_edge_tpu_in_use_alone(trial, tpu):
    tpu.claim_elsewhere()
    code, told = trial("--model", COMPILED)
    assert (code, "sudo systemctl stop flockmq" in told, tpu.opens()) == (1, True, [])
    tpu.unplug()
    assert "missing: no Edge TPU is plugged in" in trial()[1]


@pytest.mark.parametrize(("version", "state"), [("16.0", "warn"), ("16.0tf2.19.1-1", "ok")])
def test_library_of_google_is_recognised_without_opening_the_edge_tpu(
    tpu, system_program, version, state
):
    system_program("dpkg-query", f"rc libedgetpu1-max 14.1\nii libedgetpu1-std {version}")
    *_, found = check_edge_tpus("libc.so.6")  # a name that the linker finds
    assert (found.state, found.what.partition(" is ")[0]) == (state, f"libedgetpu1-std {version}")
    assert not tpu.opens()


def test_slow_port_and_missing_library_are_named(tpu):
    tpu.unplug()
    tpu.plug_in("1-1", speed=480)
    port, library = check_edge_tpus("libedgetpu-none.so")
    assert (port.state, "USB 3" in port.advice) == ("warn", True)
    assert (library.state, "is not installed" in library.what) == ("warn", True)


@pytest.mark.usefixtures("tpu")
def test_crash_in_the_running_device_is_a_warning(tmp_path, monkeypatch):
    camera = SensorState(runs_on=f"LiteRT, no Edge TPU: {explain_crash('was killed by SIGSEGV')}")
    report = DeviceReport(device="lot-1", incarnation=1, uptime_s=1.0, sensors={"door": camera})
    monkeypatch.setattr(config_checks, "_fetch_own_report", lambda _: report)
    findings = config_checks.check_device_toml(device_toml(tmp_path))
    assert [each.state for each in findings if "libedgetpu crashed" in each.what] == ["warn"]


@pytest.mark.parametrize(
    ("link", "answer", "states"),
    [
        ("up", "Power save: on", ["warn"]),
        ("up", "Power save: off", ["ok"]),
        ("up", "", ["warn"]),
        ("down", "Power save: on", []),
    ],
)
def test_wifi_power_saving_is_noticed(tmp_path, monkeypatch, system_program, link, answer, states):
    monkeypatch.setattr(wifi, "INTERFACES", tmp_path)
    (tmp_path / "wlan0/phy80211").mkdir(parents=True)
    (tmp_path / "wlan0/operstate").write_text(f"{link}\n")
    system_program("iw", answer)
    assert [each.state for each in wifi.check_wifi()] == states


OVERLAY_ROOT = """tmpfs-root /media/root-rw tmpfs rw 0 0
overlayroot / overlay rw,lowerdir=/media/root-ro,upperdir=/media/root-rw/overlay,workdir=/media/root-rw/work 0 0
"""


@pytest.mark.parametrize(
    ("mounts", "is_lost"),
    [
        (OVERLAY_ROOT, True),
        (OVERLAY_ROOT + "/dev/sda1 {state} ext4 rw 0 0\n", False),
        ("/dev/sda1 {state} ext4 rw 0 0\ntmpfs {state} tmpfs rw 0 0\n", True),
        ("overlay / overlay rw,lowerdir=/l,upperdir=/var/lib/docker/overlay2/1/diff 0 0\n", False),
    ],
    ids=["overlay root", "own disk", "hidden by tmpfs", "container"],
)
def test_state_in_memory_is_noticed(tmp_path, monkeypatch, mounts, is_lost):
    state = tmp_path / "my state"
    state.mkdir()
    (tmp_path / "mounts").write_text(mounts.format(state=str(state).replace(" ", r"\040")))
    monkeypatch.setattr(state_folder, "MOUNTS", tmp_path / "mounts")
    assert (
        any("in memory" in each.what for each in state_folder.check_state_folder(state)) is is_lost
    )

"""The systemd service: its unit file, the page that describes it, and the notifications that a device sends."""

import asyncio
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from flockmq.cli.commands.run import serve
from flockmq.cli.service import systemd as systemd_module
from flockmq.cli.service.systemd import SystemdNotifier
from flockmq_broker.base.errors import Refused
from tests.support.paths import ROOT
from tests.support.ports import free_ports
from tests.support.program import DEADLINE_S, PROGRAM, poll_until, run_cli, running

UNIT = ROOT / "deploy" / "systemd" / "flockmq.service"
PAGE = (ROOT / "docs" / "guide" / "install.md").read_text()
INSTALLER = (ROOT / "deploy" / "pi" / "install").read_text()


async def test_broker_reports_again_after_a_full_turn(monkeypatch):
    published = []

    def publish_nowait(topic, payload, *, retained):
        published.append(topic)
        if len(published) == 1:
            raise Refused("more than 8 MB published in one turn")
        if len(published) == 3:
            raise asyncio.CancelledError

    node = SimpleNamespace(statistics=lambda: None, publish_nowait=publish_nowait)
    monkeypatch.setattr(serve, "node_report", lambda *_: {})
    monkeypatch.setattr(serve, "REPORT_S", 0.0)
    with pytest.raises(asyncio.CancelledError):
        await serve.report_regularly(node, 0.0)


@pytest.mark.slow
def test_broker_reports_although_its_output_is_on_a_full_disk():
    port = free_ports(1)
    command = [*PROGRAM, "broker", "--port", str(port)]
    with (
        Path("/dev/full").open("w") as full,
        subprocess.Popen(command, stdout=full, stderr=subprocess.DEVNULL) as process,
    ):
        try:
            shown = poll_until(lambda: run_cli("status", "-p", port), lambda told: told.code == 0)
            assert "only a broker" in shown.out
        finally:
            process.terminate()


def values(key):
    return re.findall(rf"^{key}=(.*)$", UNIT.read_text(), re.MULTILINE)


@pytest.mark.slow
@pytest.mark.skipif(
    shutil.which("systemd-analyze") is None, reason="needs systemd-analyze: apt install systemd"
)
def test_unit_file_is_valid(tmp_path):
    (started,) = values("ExecStart")
    copy = tmp_path / UNIT.name
    copy.write_text(UNIT.read_text().replace(started.split()[0], sys.executable))
    found = subprocess.run(
        ["systemd-analyze", "verify", copy], capture_output=True, text=True, check=False
    )
    assert (found.returncode, found.stderr) == (0, "")


def test_unit_file_installer_and_page_name_the_same_paths():
    (started,) = values("ExecStart")
    program, *arguments = started.split()
    folder = Path(arguments[-1]).parent
    assert f"`{Path(program).parent.parent}`" in PAGE
    assert f"\nENVIRONMENT={Path(program).parent.parent}\n" in INSTALLER
    assert [f"/var/lib/{name}" for name in values("StateDirectory")] == [str(folder)]
    assert values("WorkingDirectory") == [str(folder)]
    assert f"\nSTATE={folder}\n" in INSTALLER
    assert f"`{folder}`" in PAGE
    told = run_cli(*arguments[:-1], "nowhere.toml")
    assert "nowhere.toml" in told.err  # the option is valid, only the file is missing


def test_enrolled_device_is_started_by_its_service(tmp_path, monkeypatch):
    monkeypatch.setattr(systemd_module, "UNIT", UNIT)
    (started,) = values("ExecStart")
    config = Path(started.split()[-1])
    monkeypatch.chdir("/")
    for written in (config, config.relative_to("/")):
        assert "`sudo systemctl enable --now flockmq`" in systemd_module.how_to_start(written)
    assert systemd_module.how_to_start(Path("device.toml")) == "`flockmq run`"
    own = config.with_name("device")
    assert systemd_module.how_to_start(own) == f"`flockmq run --config {own}`"
    monkeypatch.setattr(systemd_module, "UNIT", tmp_path / "none")
    assert systemd_module.how_to_start(config) == f"`flockmq run --config {config}`"


def test_unit_file_allows_system_calls_that_read_the_clock():
    """These are not in systemd's usual set, and the kernel ends a process that uses a forbidden call."""
    (calls,) = values("SystemCallFilter")
    assert {"adjtimex", "clock_adjtime"} <= set(calls.split())
    assert not values("ProtectClock")


@pytest.fixture
def systemd(tmp_path):
    """systemd's end of the notification socket, and the environment of a service."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ours:
        ours.bind(str(tmp_path / "notify"))
        ours.settimeout(DEADLINE_S)
        yield ours, {"NOTIFY_SOCKET": str(tmp_path / "notify")}


def receive_until(ours, last):
    """Return the notifications up to and including `last`."""
    received = [""]
    while received[-1] != last:
        received.append(ours.recv(100).decode())
    return received[1:]


@pytest.mark.slow
def test_device_notifies_systemd_of_start_keepalives_and_stop(systemd):
    ours, environment = systemd
    environment["WATCHDOG_USEC"] = "300000"
    with running("broker", "--port", "0", env=os.environ | environment) as process:
        assert receive_until(ours, "WATCHDOG=1") == ["READY=1", "WATCHDOG=1"]
        assert receive_until(ours, "WATCHDOG=1") == ["WATCHDOG=1"]
        process.terminate()
        assert set(receive_until(ours, "STOPPING=1")) <= {"WATCHDOG=1", "STOPPING=1"}


@pytest.mark.slow
def test_aborted_process_prints_a_traceback(tmp_path):
    """Its state is in a folder of the test, since an aborted broker cannot delete a temporary one."""
    with running("broker", "--port", "0", "--state", tmp_path / "state") as process:
        assert "serves" in process.stdout.readline()
        process.send_signal(signal.SIGABRT)
        assert "Fatal Python error: Aborted" in process.stderr.read()


@pytest.mark.parametrize(
    "asked", [{}, {"WATCHDOG_USEC": "soon"}, {"WATCHDOG_USEC": "1", "WATCHDOG_PID": "1"}], ids=str
)
async def test_keepalives_are_sent_only_with_a_watchdog(systemd, monkeypatch, asked):
    ours, environment = systemd
    for name in ("WATCHDOG_USEC", "WATCHDOG_PID"):
        monkeypatch.delenv(name, raising=False)
    for name, value in (environment | asked).items():
        monkeypatch.setenv(name, value)
    supervisor = SystemdNotifier()
    await supervisor.send_keepalives()
    supervisor.notify("STOPPING=1")
    assert receive_until(ours, "STOPPING=1") == ["STOPPING=1"]


def test_notification_socket_may_be_abstract(monkeypatch):
    name = f"flockmq-test-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as ours:
        ours.bind("\0" + name)
        ours.settimeout(DEADLINE_S)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + name)
        SystemdNotifier().notify("READY=1")
        assert receive_until(ours, "READY=1") == ["READY=1"]


def test_missing_notification_socket_is_ignored(monkeypatch, tmp_path):
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "gone"))
    SystemdNotifier().notify("READY=1")


def test_unit_that_renews_certificates_runs_a_valid_command(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.cli.commands.fleet.authority.keep", lambda step: step())
    unit = UNIT.with_name("flockmq-keep.service").read_text()
    (line,) = (line for line in unit.splitlines() if line.startswith("ExecStart="))
    told = run_cli(*line.split()[1:], "--directory", tmp_path / "nowhere")
    assert "nowhere" in told.err

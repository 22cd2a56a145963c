"""The command `flockmq demo city` from end to end: five processes, faults, exit status and clean-up."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading

import psutil
import pytest

from flockmq.cli.apps.city.plan import DEVICES
from flockmq.cli.apps.demo.ports import TLS_PORT_OFFSET, first_port
from tests.agent.engine.processes import children as children_of
from tests.agent.engine.processes import wait_for_end, wait_until
from tests.support.ports import free_ports
from tests.support.program import poll_until, report
from tests.support.waiting import DEADLINE_S

START_S = 2 * DEADLINE_S
"""Five devices start one after the other."""


def free(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0


@pytest.fixture
def port():
    return free_ports(5, beside=TLS_PORT_OFFSET)


@pytest.fixture
def start(port, tmp_path):
    """Start the command with its own temporary directory, and end it after the test."""
    started = []

    def start(*arguments, at=port, stdout=subprocess.PIPE):
        code = (  # obstacles last for ten minutes: on a busy machine some devices need more than one to restart
            "import sys; from flockmq.cli.apps.city import plan; plan.TTL_MS = 600_000; "
            "from flockmq.cli.apps.city.command import demo; "
            f"sys.exit(demo({', '.join((*arguments, f'port={at}'))}))"
        )
        process = subprocess.Popen(
            [sys.executable, "-c", code],
            stdout=stdout,
            stderr=subprocess.PIPE,
            text=True,
            env={**os.environ, "TMPDIR": str(tmp_path)},
        )
        started.append(process)
        return process

    yield start
    for process in started:
        if process.poll() is None:
            process.kill()
        process.communicate()


def left_behind(directory):
    """Return the processes that use a configuration in this directory."""
    return [
        process.pid
        for process in psutil.process_iter()
        if any(str(directory) in argument for argument in command_line(process))
    ]


def command_line(process):
    try:
        return process.cmdline()
    except psutil.Error:
        return []


def wait_for_line(process, text):
    for line in process.stdout:
        if text in line:
            return
    raise AssertionError(f"ended without {text!r}: {process.stderr.read()}")


def children(process):
    """Return all descendants of a process. psutil would look through all processes of the machine."""
    found = []
    with contextlib.suppress(OSError):  # it has just ended
        for pid in children_of(process.pid):
            with contextlib.suppress(psutil.NoSuchProcess):
                found += [child := psutil.Process(pid), *children(child)]
    return found


def when_running(process, look, what):
    """Wait until `look` returns something, while the process runs."""

    def found():
        assert process.poll() is None, process.stderr.read()
        return look()

    return wait_until(found, what, START_S)


def children_when_there_are(process, count):
    """Wait until there are this many descendants: the five devices and their workers."""

    def enough():
        found = children(process)
        return found if len(found) >= count else None

    return when_running(process, enough, f"{count} processes")


def wait_gone(processes):
    for process in processes:
        wait_for_end(process.pid)


@pytest.mark.slow
@pytest.mark.demo
def test_headless_run_with_all_faults_passes_and_cleans_up(start, port, tmp_path):
    process = start("headless=True", "seconds=9", "json_output=True")
    output, errors = process.communicate()
    assert errors == ""
    for line in (
        "starting 5 devices; watch their messages with: mosquitto_sub", "j-1-2 ", "5 devices are connected, by 6 links",
        "j-1-2 is killed", "j-1-2 restarts", "kill j-1-2: healed in",
    ):  # fmt: skip
        before, _, output = output.partition(line)
        assert output, f"no {line!r} after {before}"
    assert "cut: healed in" in before + output
    result = json.loads(output.splitlines()[-1])
    obstacles = result["obstacles"]
    assert result["converged"], output
    assert (obstacles["missing"], obstacles["duplicated"], obstacles["expired"]) == (0, 0, 0)
    assert obstacles["published"] > 50
    assert obstacles["delivered"] >= 3 * obstacles["published"]
    assert obstacles["rebuilt"] > 0
    assert (result["devices"], result["links"]) == (5, 6)
    assert [fault["kind"] for fault in result["faults"]] == ["kill", "cut"]
    assert all(fault["healed_ms"] is not None for fault in result["faults"])
    assert result["late"]["count"] > 0
    assert {model["version"] for model in result["models"].values()} == {"2"}
    assert set(result["digests"]) == set(result["rss_mb"]) == set(DEVICES)
    assert result["forecast"]["count"] > 0
    assert process.returncode == 0
    assert left_behind(tmp_path) == []
    assert list(tmp_path.iterdir()) == []
    assert all(free(port + i) for i in range(5))


@pytest.mark.long
def test_signal_stops_all_processes_and_removes_the_files(start, port, tmp_path):
    process = start("headless=True", "calm=True", "speed=1.0", "seconds=600")
    wait_for_line(process, "5 devices")
    family = children(process)
    assert len(family) >= 5
    process.send_signal(signal.SIGTERM)
    assert process.wait(timeout=DEADLINE_S) == 128 + signal.SIGTERM
    wait_gone(family)
    assert list(tmp_path.iterdir()) == []
    assert all(free(port + i) for i in range(5))


@pytest.mark.long
def test_live_demo_shows_a_table_and_ends_with_ctrl_c(start, tmp_path):
    watcher, terminal = os.openpty()
    process = start("seconds=None", "speed=1.0", stdout=terminal)
    os.close(terminal)
    shown = []
    reading = threading.Thread(target=lambda: shown.append(read_terminal(watcher)))
    reading.start()
    family = children_when_there_are(process, 10)
    process.send_signal(signal.SIGINT)
    _, errors = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 0, errors
    reading.join()
    assert "j-1-1" in shown[0]
    wait_gone(family)
    assert list(tmp_path.iterdir()) == []


def read_terminal(watcher):
    """Return everything written to a terminal until it is closed."""
    said = b""
    with contextlib.suppress(OSError), os.fdopen(watcher, "rb", buffering=0) as file:
        while data := file.read(4096):
            said += data
    return said.decode()


@pytest.mark.slow
def test_devices_end_when_the_demo_is_killed(start):
    process = start("headless=True", "calm=True", "speed=1.0", "seconds=600")
    wait_for_line(process, "5 devices")
    family = children(process)
    process.kill()
    process.wait()
    wait_gone(family)


def wait_for_pid(process, name):
    """Return the process id of a device, which the demo prints first."""
    for line in process.stdout:
        if line.startswith("process ids"):
            return int(re.search(rf"{name} (\d+)", line)[1])
    raise AssertionError(process.stderr.read())


@pytest.mark.long
def test_device_killed_by_the_user_restarts_in_a_live_demo(start):
    process = start("seconds=None", "calm=True", "speed=1.0")
    device = wait_for_pid(process, "j-1-2")
    wait_for_line(process, "5 devices are connected")  # before, there is nothing to sum up
    os.kill(device, signal.SIGKILL)
    wait_for_line(process, "kill j-1-2: healed in")
    process.send_signal(signal.SIGINT)
    output, errors = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 0, errors
    assert "kill j-1-2 at " in output


@pytest.mark.long
def test_device_that_ends_by_itself_ends_a_headless_demo(start, tmp_path):
    process = start("headless=True", "calm=True", "speed=1.0", "seconds=600")
    device = wait_for_pid(process, "j-1-2")
    family = children(process)
    os.kill(device, signal.SIGKILL)
    _, errors = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 1
    assert errors == "flockmq demo: j-1-2 exited unexpectedly: SIGKILL, and its log is empty\n"
    wait_gone(family)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_port_in_use_is_reported_in_one_line(start, port):
    with socket.create_server(("127.0.0.1", port + 2)):
        process = start("headless=True")
        _, errors = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 2
    assert errors.startswith(f"flockmq demo: port {port + 2} of 127.0.0.1, which j-1-0 needs")
    assert errors.count("\n") == 1
    assert "--port" in errors


def test_second_demo_uses_the_next_free_ports(monkeypatch, port):
    monkeypatch.setattr("flockmq.cli.apps.demo.ports.PORT", port)
    assert first_port(DEVICES, None) == port
    with socket.create_server(("127.0.0.1", port + 4)):
        assert first_port(DEVICES, None) > port + 4


@pytest.mark.slow
def test_port_beyond_the_valid_range_is_rejected(start):
    process = start("headless=True", at=65_533)
    _, errors = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 2
    assert errors == (
        "flockmq demo: 65633 is not a valid port; choose --port between 1 and 65431\n"
    )


@pytest.mark.long
@pytest.mark.demo
def test_three_devices_share_a_model_in_stages(start, port, tmp_path):
    """The camera j-1-1 asks the gateway j-0-1, which asks the traffic light j-2-1."""
    process = start("headless=True", "calm=True", "speed=1.0", "seconds=600", "stages=True")
    wait_for_line(process, "5 devices are connected")

    def helped(at):
        return report(at)["together"]["helped"]

    poll_until(lambda: helped(port + 4), lambda found: found.get("j-0-1", 0) > 5)
    poll_until(lambda: helped(port + 1).keys(), lambda found: found == {"j-1-1"})
    family = children(process)
    process.send_signal(signal.SIGINT)
    assert process.wait(timeout=DEADLINE_S) == 128 + signal.SIGINT
    wait_gone(family)
    assert list(tmp_path.iterdir()) == []

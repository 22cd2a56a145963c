"""The commands of `flockmq`, with real processes and brokers."""

import asyncio
import json
import os
import pty
import re
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from flockmq.cli.connection.connect import Target, _no_device
from flockmq.cli.connection.device_client import ConnectionEndedError
from flockmq.testing import LocalFleet
from tests.broker.optional.bridge.brokers import foreign, needs_mosquitto
from tests.support.ports import closed_port, free_ports
from tests.support.program import (
    DEADLINE_S,
    PROGRAM,
    assert_one_line,
    broker,
    device,
    device_toml,
    flockmq,
    output_of,
    poll_until,
    report,
    run_cli,
    running,
    started,
)
from tests.support.users import STORED, written


@pytest.fixture(scope="module")
def kitchen():
    """The port of a broker without an agent, for tests that leave it running. Each has topics of its own."""
    with broker("--name", "kitchen") as (_, port):
        yield port


def publish(port, topic, payload, *arguments):
    if shutil.which("mosquitto_pub") is None:
        pytest.skip("mosquitto-clients is not installed")
    command = ["mosquitto_pub", "-p", str(port), "-q", "1", "-t", topic, "-m", payload, *arguments]
    subprocess.run(command, check=True, timeout=DEADLINE_S)


@pytest.mark.slow
def test_broker_deletes_its_temporary_folder_when_the_terminal_closes(tmp_path):
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    window, terminal = pty.openpty()
    with running("broker", "--port", "0", env=environment, stdin=terminal) as process:
        os.close(terminal)
        assert "serves MQTT" in process.stdout.readline()
        assert list(tmp_path.iterdir())
        os.close(window)
        process.send_signal(signal.SIGHUP)  # as the shell does
        process.communicate(timeout=DEADLINE_S)
        assert process.returncode == 0
    assert not list(tmp_path.iterdir())


@pytest.mark.long
def test_sighup_reloads_the_users_and_keeps_the_device_running(tmp_path):
    written(tmp_path / "users", f"anna viewer {STORED}")
    with device(device_toml(tmp_path, '[users]\nanonymous = "viewer"')) as (process, port, _):
        process.send_signal(signal.SIGHUP)
        assert any("1 users may log in" in line for line in process.stderr)
        assert "lot-1" in output_of("status", "--port", port)


@pytest.mark.long
def test_sub_ends_when_its_reader_does(kitchen):
    output_of("pub", "--port", kitchen, "--retain", "pipe/door", "open")
    with running("sub", "--port", kitchen, "pipe/door") as process:
        assert "open" in process.stdout.readline()
        process.stdout.close()
        assert process.wait(DEADLINE_S) == 0


def test_full_disk_is_a_one_line_error(monkeypatch):
    def fail(**_):
        raise FileNotFoundError(2, "No usable temporary directory found")

    monkeypatch.setattr("tempfile.TemporaryDirectory", fail)
    assert_one_line(run_cli("broker", "--port", "0"), "no temporary folder can be created: No usa")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("command", ["--version", "doctor", "fleet --help"])
def test_output_on_a_full_disk_is_a_one_line_error(command):
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(
            [*PROGRAM, *command.split()],
            stdout=full, stderr=subprocess.PIPE, text=True, timeout=DEADLINE_S, check=False,
        )  # fmt: skip
    said = "flockmq: the output cannot be written: No space left on device\n"
    assert (done.returncode, done.stderr) == (2, said)


@pytest.mark.long
def test_broker_keeps_its_state_directory(tmp_path):
    state = str(tmp_path / "state")
    incarnations = []
    for _ in range(2):
        with broker("--state", state) as (process, port):
            incarnations.append(report(port)["incarnation"])
            process.send_signal(signal.SIGTERM)
            process.communicate(timeout=DEADLINE_S)
    assert incarnations[1] > incarnations[0]


LOADS_FOREVER = """
from flockmq.cli.start import main
from flockmq_broker.storage.store.state_store import Store

def boot(store):
    print("loading", flush=True)
    while True:
        pass

Store.boot = boot
main()
"""


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("command", ["run", "broker"])
def test_signal_ends_the_process_while_state_is_loaded(tmp_path, command, number):
    state = tmp_path / "state"
    arguments = ["broker", "--port", "0", "--state", state]
    if command == "run":
        arguments = ["run", "--config", device_toml(tmp_path)]
    with started([sys.executable, "-c", LOADS_FOREVER, *map(str, arguments)]) as process:
        assert process.stdout.readline() == "loading\n"
        process.send_signal(number)
        out, err = process.communicate(timeout=DEADLINE_S)
        assert (process.returncode, out, err) == (0, "", "")


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize("closed", ["<&-", "2>&-", "<&- 2>&-"])
def test_broker_runs_with_closed_standard_streams(closed):
    command = ["sh", "-c", f'exec "$@" {closed}', "sh", *PROGRAM, "broker", "--port", "0"]
    with started(command) as process:
        assert "serves MQTT" in process.stdout.readline()
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=DEADLINE_S)
        assert process.returncode == 0


@pytest.mark.long
def test_broker_runs_when_its_output_is_not_read():
    reader, writer = os.pipe()
    os.close(reader)
    port = free_ports(1)
    with subprocess.Popen([*PROGRAM, "broker", "--port", str(port)], stdout=writer) as process:
        os.close(writer)
        try:
            poll_until(lambda: run_cli("status", "-p", port), lambda result: result.code == 0)
        finally:
            process.terminate()


RUNS_EACH = """
import json, os, sys
from flockmq.cli.start import main

for arguments in json.loads(sys.argv[1]):
    if not (child := os.fork()):
        sys.argv = ["flockmq", *arguments]
        main()
    _, status = os.waitpid(child, 0)
    with open("ended", "a") as ended:
        ended.write(f"{os.waitstatus_to_exitcode(status)} ")
"""
"""Runs each command in a process of its own, and imports the program only once."""


@pytest.mark.long
@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-"])
def test_commands_run_with_closed_standard_streams(tmp_path, closed):
    valid = ["fleet", "init", "--directory", str(tmp_path / "ca")]
    commands = [["doctor"], valid, ["fleet", "init", "Not a name"], ["user", "add", "ann"]]
    done = subprocess.run(
        ["sh", "-c", f'exec "$@" {closed}', "sh", sys.executable, "-c", RUNS_EACH, json.dumps(commands)],
        cwd=tmp_path, input="", capture_output=True, text=True, timeout=DEADLINE_S, check=False,
    )  # fmt: skip
    assert "Traceback" not in done.stderr
    assert (tmp_path / "ended").read_text() == "0 0 2 2 ", done.stderr


@pytest.mark.slow
def test_characters_that_the_output_encoding_lacks_are_escaped(kitchen):
    publish(kitchen, "odd/lamp", "on…", "-r")
    environment = os.environ | {"PYTHONIOENCODING": "ascii"}
    shown = output_of("sub", "odd/#", "-p", kitchen, "-C", "1", env=environment)
    assert shown.endswith(" on\\u2026\n")


@pytest.mark.slow
def test_ctrl_c_ends_watch_without_output(kitchen):
    publish(kitchen, "watched/lamp", "on", "-r")
    with running("sub", "watched/#", "-p", kitchen) as watch:
        assert "watched/lamp" in watch.stdout.readline()
        watch.send_signal(signal.SIGINT)
        out, err = watch.communicate(timeout=DEADLINE_S)
        assert watch.returncode == 130
        assert out + err == ""


@pytest.mark.slow
def test_watch_fails_when_the_broker_stops():
    with broker() as (process, port):
        publish(port, "home/lamp", "on", "-r")
        with running("sub", "home/#", "-p", port) as watch:
            assert "home/lamp" in watch.stdout.readline()
            process.send_signal(signal.SIGTERM)
            _, err = watch.communicate(timeout=DEADLINE_S)
            assert watch.returncode == 2
            assert re.fullmatch(r"flockmq: the broker on .* closed the connection; .*\n", err)


@pytest.mark.slow
async def test_invalid_report_is_a_one_line_error(monkeypatch):
    monkeypatch.setattr("flockmq_agent.core.signed_documents.retained.WAIT_S", 0.1)
    async with LocalFleet("a") as fleet:
        for payload, words, error in (
            (
                '{"device": 7}',
                ["status"],
                "sent an invalid device report: .*device.*does another program",
            ),
            ('{"more":' + "[" * 2_000, ["status"], "sent an invalid device report"),
            (
                '{"more":' + "[" * 2_000,
                ["model", "status"],
                "published no report of a flockmq device",
            ),
        ):
            await fleet["a"].publish("local/flockmq/status", payload, retain=True)
            assert_one_line(await asyncio.to_thread(run_cli, *words, "-p", fleet["a"].port), error)


@needs_mosquitto
async def test_status_of_another_broker_is_a_one_line_error(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.cli.commands.status.report.WAIT_S", DEADLINE_S)

    async def told():
        async with foreign("mosquitto", tmp_path) as broker:
            return await asyncio.to_thread(run_cli, "status", "-p", broker.port)

    assert_one_line(await told(), "is mosquitto version .*not a flockmq broker")


@pytest.mark.slow
def test_status_of_a_broker_without_an_agent(kitchen):
    shown = output_of("status", "-p", kitchen)
    assert "kitchen, only a broker" in shown
    assert "counters: " in shown
    assert " 0," not in shown.partition("counters: ")[2], "zero counters are not shown"
    assert report(kitchen)["device"] == "kitchen"


@pytest.mark.slow
def test_device_stops_although_its_sensor_does_not(tmp_path):
    (tmp_path / "stubborn.py").write_text("""
import asyncio

class Sensor:
    ttl_ms = 10_000

    async def observations(self):
        while True:
            try:
                await asyncio.sleep(0.01)
            except:
                pass
        yield

def make(device, options):
    return Sensor()
""")
    config = device_toml(tmp_path, '[sensor]\nfactory = "stubborn:make"\n')
    with device(config) as (process, port, _):
        report(port)
        process.send_signal(signal.SIGINT)
        assert process.wait(timeout=DEADLINE_S) == 0
        assert (
            "lot-1 sensor does not stop; does it suppress CancelledError?" in process.stderr.read()
        )


@pytest.mark.slow
def test_device_with_sensor_and_model_runs_and_stops(tmp_path):
    config = device_toml(
        tmp_path,
        "[sensor]\noptions = { junction = 'j-1-1', speed = 50 }\n"
        "[model]\noptions = { junction = 'j-1-1' }\n",
    )
    with device(config) as (process, port, _):
        shown = report(port)
        assert shown["device"] == "lot-1"
        assert shown["site"] == "town"
        shown = output_of("status", "-p", port)
        assert "lot-1 of site town, up " in shown
        assert "no identity: messages are not authenticated" in shown
        process.send_signal(signal.SIGTERM)
        _, err = process.communicate(timeout=DEADLINE_S)
        assert process.returncode == 0
        assert "Traceback" not in err
    assert (tmp_path / "state" / "lot-1" / "mesh.sqlite").exists()


@pytest.fixture(scope="module")
def lot(tmp_path_factory):
    """The device.toml and the port of a device whose neighbours do not answer, for tests that leave it running."""
    with closed_port() as away:
        text = f"[discovery]\nseeds = ['127.0.0.1:{away}']\n"
        text += f"[[neighbour]]\nname = 'lot-2'\nhost = '127.0.0.1'\nport = {away}"
        config = device_toml(tmp_path_factory.mktemp("lot"), text)
        with device(config) as (_, port, _):
            yield config, port


@pytest.mark.long
def test_invalid_payload_is_counted(lot):
    _, port = lot
    publish(port, "flock/v1/town/obstacle/lot-1/x", '{"kind": 7}')
    shown = poll_until(lambda: report(port), lambda shown: shown["invalid"])
    assert shown["invalid"] == {"obstacle": 1}
    assert "flock/v1/town/obstacle/lot-1/x" in shown["last_invalid"]


@pytest.mark.long
def test_port_in_use_is_reported(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        assert_one_line(flockmq("broker", "--port", port), f"{port}.*another program listens")
        path = tmp_path / "device.toml"
        model = 'unsigned = true\n[model]\nname = "occupancy"\nunsigned = true\n'
        features = 'features = "flockmq.examples.occupancy_features:make"\n'
        path.write_text(f'device = "a"\n[broker]\nport = {port}\n[share]\n{model}{features}')
        told = flockmq("run", "--config", path)
        assert told.code == 2
        assert "another program listens" in told.err
        assert told.err.count("\n") == 1, "neither a traceback nor Python's warnings"


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("prot = 1", "did you mean"),
        ("[sensor]\noptions = { junction = 'nowhere' }", "there is no trace"),
        ("[sensor]\nfactory = 'no_such:make'", "put the module beside"),
        (f"[model]\ndirectory = '{'x' * 300}'", "File name too long"),
        ("[model]\noptions = { junction = 'nowhere' }", "has no junction"),
    ],
)
def test_unusable_configuration_is_a_one_line_error(tmp_path, text, reason):
    assert_one_line(run_cli("run", "--config", device_toml(tmp_path, text)), reason)


@pytest.mark.slow
def test_state_directory_in_use_is_refused(lot):
    config, _ = lot
    assert_one_line(flockmq("run", "--config", config), "in use by another")


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("run", "--config", "/nonexistent/device.toml"), "cannot be read"),
        (("broker", "--host", "0.0.0.0"), "reached from other machines"),
        (("broker", "--name", "My Broker"), "is not a valid id"),
        (("broker", "--neighbour", "kitchen"), "not name=host:port"),
        (("broker", "--neighbour", "broker=127.0.0.1:1"), "this broker itself"),
        (("broker", *("--neighbour", "kitchen=127.0.0.1:1") * 2), "kitchen is given twice"),
        (("broker", "--neighbour", "kitchen=192.0.2.7:1883"), "is on another machine"),
    ],
)
def test_unusable_arguments_are_a_one_line_error(arguments, reason):
    told = run_cli(*arguments)
    assert_one_line(told, reason)
    assert told.out == ""


@pytest.mark.parametrize("command", ["status", "sub"])
def test_missing_device_is_a_one_line_error(command):
    with closed_port() as port:
        told = run_cli(command, "-p", port)
    assert_one_line(told, "no MQTT broker answers")
    assert told.out == ""


def test_plain_connection_to_another_machine_is_told_about_tls():
    failed = _no_device(Target("192.0.2.7", 1883), ConnectionEndedError("Connection refused"))
    assert "devices accept other machines only over TLS: add --identity" in str(failed)


@pytest.mark.slow
def test_invalid_topic_filter_is_refused():
    with closed_port() as port:
        told = run_cli("sub", "a/#/b", "-p", port)
    assert told.code == 2
    assert "# before its end" in told.err
    assert "Traceback" not in told.err


@pytest.mark.slow
def test_status_shows_how_neighbours_are_known(lot):
    _, port = lot
    shown = poll_until(
        lambda: output_of("status", "-p", port), lambda text: "seed 127.0.0.1:" in text
    )
    assert "topology: nearest, 3 near and 2 far" in shown
    assert "devices known from configuration: lot-2\n" in shown
    assert "mDNS" not in shown

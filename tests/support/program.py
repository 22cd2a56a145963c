"""Runs commands of `flockmq`, in this process or in others, and writes device.toml files."""

import contextlib
import io
import json
import re
import subprocess
import sys
import time
from typing import NamedTuple
from unittest import mock

import pytest

from flockmq.cli.connection import start_wait
from flockmq.cli.start import main
from tests.support.waiting import DEADLINE_S

PROGRAM = [sys.executable, "-P", "-m", "flockmq"]
CHEAP_HASHES = """
from flockmq_broker.security.users import passwords
passwords.LOG2_N = 1
from flockmq.cli.start import main
main()
"""
"""The same program as a script, in which passwords are cheap to check, like those with the fixture `quick_hashes`."""
OWN_CPU_SHARE = {"start_new_session": True}
"""Options for a process that simulates hardware in real time, as the hall's demo does.

Linux divides the CPU among sessions first (autogroup). In a user's terminal, a demo has its own session, like each of
its devices. In the session of all test workers, it can fall so far behind that the steps of its story time out.
"""


class Result(NamedTuple):
    """Exit status and output of a command."""

    code: int
    out: str
    err: str


def run_cli(*arguments, given="", cwd="."):
    """Run a command in this process, which is fifty times as fast as a new one; `given` is its standard input.

    It does not wait for a device that is starting.
    """
    out, err = io.StringIO(), io.StringIO()
    with (
        mock.patch.object(sys, "argv", ["flockmq", *map(str, arguments)]),
        mock.patch.object(sys, "stdin", io.StringIO(given)),
        mock.patch.object(start_wait, "START_S", 0),
        contextlib.chdir(cwd),
        contextlib.redirect_stdout(out),
        contextlib.redirect_stderr(err),
        pytest.raises(SystemExit) as ended,
    ):
        main()
    return Result(ended.value.code, out.getvalue(), err.getvalue())


def flockmq(*arguments, **options):
    """Run a command in a new process until it ends; use it only where `run_cli` is not enough."""
    done = subprocess.run(
        [*PROGRAM, *map(str, arguments)],
        capture_output=True, text=True, timeout=DEADLINE_S, check=False, **options,
    )  # fmt: skip
    return Result(done.returncode, done.stdout, done.stderr)


def output_of(*arguments, **options):
    """Run a command that must succeed, and return its output; with `env`, in a new process."""
    result = (flockmq if "env" in options else run_cli)(*arguments, **options)
    assert result.code == 0, result.err
    return result.out


def assert_one_line(result, reason):
    """Check that a command failed with a one-line error message that matches `reason`."""
    assert result.code == 2, result.err
    assert re.fullmatch(rf"flockmq: .*{reason}.*\n", result.err), result.err


def running(*arguments, **options):
    """Start a command that runs until it is stopped."""
    return started([*PROGRAM, *map(str, arguments)], **options)


@contextlib.contextmanager
def started(command, **options):
    """Start a program, and stop it afterwards."""
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options
    )
    try:
        yield process
    finally:
        process.terminate()  # a killed broker would not delete its temporary folder
        try:
            process.communicate(timeout=DEADLINE_S)
        finally:
            process.kill()


@contextlib.contextmanager
def broker(*arguments):
    """Run a broker without an agent; yields its process and port."""
    with running("broker", "--port", "0", *arguments) as process:
        line = process.stdout.readline()
        port = re.search(r":(\d+);", line)
        assert port, line
        yield process, int(port[1])


@contextlib.contextmanager
def device(config, *, program=PROGRAM, **options):
    """Run a device; yields its process, its plain port, and its TLS port or None."""
    with started([*program, "run", "--config", str(config)], **options) as process:
        log = ""
        for line in process.stderr:
            log += line
            found = re.search(r"serves MQTT on [\d.]+:(\d+)(?:, and by TLS on [\d.]+:(\d+))?", line)
            if found:
                yield process, *(port and int(port) for port in found.groups())
                return
        pytest.fail(f"the device ended before it was ready: {log}")


def device_toml(directory, text=""):
    """Write a device.toml for device `lot-1` without an identity."""
    path = directory / "device.toml"
    path.write_text(f'device = "lot-1"\nsite = "town"\n[broker]\nport = 0\n{text}')
    return path


def member_toml(directory, name, *neighbours):
    """Write NAME.toml for a device whose identity folder is `identity-NAME`; `neighbours` are (name, port)."""
    path = directory / f"{name}.toml"
    text = (
        f'device = "{name}"\nsite = "town"\n[broker]\nport = 0\n'
        f'[tls]\nidentity = "identity-{name}"\nhost = "127.0.0.1"\nport = 0\n'
    )
    for peer, port in neighbours:
        text += f'[[neighbour]]\nname = "{peer}"\nhost = "127.0.0.1"\nport = {port}\n'
    path.write_text(text)
    return path


def report(port, **options):
    """Return the report that `flockmq status --json` prints."""
    return json.loads(output_of("status", "-p", port, "--json", **options))


def poll_until(ask, condition, within_s=DEADLINE_S):
    """Call `ask` until a condition holds for its answer, and return that answer.

    A command of `ask` may fail meanwhile, since a device on a busy machine does not always answer in time.
    """
    give_up_s = time.monotonic() + within_s
    while True:
        try:
            answer = ask()
            if condition(answer):
                return answer
        except AssertionError as error:
            answer = error
        assert time.monotonic() < give_up_s, f"after {within_s} s the answer is still {answer}"
        time.sleep(0.1)  # most questions start a program, which would slow down what they wait for

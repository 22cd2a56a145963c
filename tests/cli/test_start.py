"""What a command loads and prepares, its version, and the Tab key."""

import os
import re
import shlex
import subprocess
import sys

import pytest
import typer.main

from flockmq.cli.program import program
from tests.support.paths import ROOT
from tests.support.program import DEADLINE_S, PROGRAM, output_of


def test_version_names_the_commit_between_releases():
    asked = ["git", "rev-parse", "--short=8", "HEAD"]
    commit = subprocess.run(asked, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    build = rf"\.dev\d{{12}}\+g{commit.strip()}" if commit else r"\.dev0"
    assert re.fullmatch(rf"flockmq \d+\.\d+\.\d+({build})?\n", output_of("--version"))


@pytest.mark.parametrize("name", ["status", "sub", "demo", "model"])
def test_only_the_called_command_is_prepared(name):
    assert [*typer.main.get_command(program(name)).commands] == [name]


def test_only_the_called_command_of_a_group_is_prepared():
    assert [*typer.main.get_command(program("model", "try")).commands["model"].commands] == ["try"]


def test_unknown_command_is_compared_with_all(call):
    assert "Did you mean 'status'?" in call("statsu").err
    assert "Did you mean 'publish'?" in call("model", "pubilsh").err


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("imported", "unused"),
    [
        (
            "flockmq.cli.program",
            "amqtt numpy asyncio",
        ),  # so `--help` and completion are quick
        (
            "flockmq.cli.start, flockmq.cli.commands.run.serve, flockmq.device",
            "numpy typer difflib tempfile websockets flockmq_broker.optional.bridge",
        ),  # 12 MB, which devices without a model save, and time
        (
            "flockmq.device, flockmq_agent.fleet.network.part, flockmq_agent.fleet.telemetry.part",
            "flockmq_broker.security.trust flockmq_agent.sensors.runner flockmq.features.home_assistant.part",
        ),  # 0.7 MB, which devices without an identity and a sensor save
        (
            "flockmq.device, flockmq_agent.inference.part",
            "tempfile statistics importlib.resources flockmq_agent.engine.runtimes.tflite",
        ),  # 0.7 MB
        (
            "flockmq.device, flockmq_agent.fleet.telemetry.part, flockmq_agent.sensors.part",
            (
                "flockmq_agent.core.program_api.streams flockmq_agent.core.config.error_messages "
                "flockmq_agent.contract.text.written_values"
            ),
        ),  # 0.3 MB
        ("flockmq.cli.commands.status.report", "rich"),  # for `status --json`
        ("flockmq.cli.commands.sub.sub", "aiomqtt paho"),
        (
            "flockmq_agent.sensors.part, flockmq.features.mqtt_sensors.sensor",
            "jq flockmq.features.mqtt_sensors.mappings",
        ),
        ("flockmq.cli.commands.fleet.authority", "zeroconf"),
        ("flockmq.cli.commands.setting.settings", "cryptography"),
        (
            "flockmq.cli.commands.status.report, flockmq.cli.commands.status.summary",
            "numpy lz4 sqlite3 flockmq_broker.security.trust flockmq_broker.server.limits",
        ),
    ],
)
def test_unused_modules_are_not_imported(imported, unused):
    script = f"import sys, {imported}; print(*{{*{unused.split()}}} & {{*sys.modules}})"
    found = subprocess.check_output([sys.executable, "-c", script], text=True, timeout=DEADLINE_S)
    assert found == "\n"


IMPORTS_NUMPY = """
import contextlib, os
from flockmq.cli.start import main

with contextlib.suppress(SystemExit):
    main()
import numpy
print(len(os.listdir("/proc/self/task")))
"""


@pytest.mark.slow
def test_numpy_starts_no_threads():
    environment = {key: value for key, value in os.environ.items() if "NUM_THREADS" not in key}
    done = subprocess.run(
        [sys.executable, "-c", IMPORTS_NUMPY, "--version"],
        env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=True,
    )  # fmt: skip
    assert done.stdout.splitlines()[1:] == ["1"]


@pytest.mark.slow_cases
@pytest.mark.parametrize(
    ("typed", "completed"),
    [
        ("flockmq sta", "status"),
        ("flockmq model pub", "publish"),
        ("flockmq status --watch --pass", "--password-file"),
        ("flockmq sub --retained o", "only"),
        ("flockmq doctor --config dev", ""),  # the shell then completes names of files
    ],
)
def test_tab_key_completes_commands_and_options(monkeypatch, typed, completed):
    monkeypatch.setenv("_FLOCKMQ_COMPLETE", "complete_bash")
    monkeypatch.setenv("COMP_WORDS", typed)
    monkeypatch.setenv("COMP_CWORD", str(typed.count(" ")))
    assert output_of() == f"{completed}\n"


@pytest.mark.slow
def test_shell_completion_can_be_installed(tmp_path):
    command = (
        f"{shlex.join(PROGRAM)} --install-completion; true"  # typer finds the shell that runs it
    )
    environment = os.environ | {"HOME": str(tmp_path)}
    subprocess.run(["bash", "-c", command], env=environment, check=True, timeout=DEADLINE_S)
    assert ".bash_completions/" in (tmp_path / ".bashrc").read_text()

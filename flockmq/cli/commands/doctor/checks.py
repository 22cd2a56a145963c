"""`flockmq doctor`: checks this machine, and suggests how to correct problems.

Only a problem that keeps a device from running is `missing`, and makes the command fail.
"""

from __future__ import annotations

import contextlib
import platform
import shutil
import struct
import sys
from collections import Counter
from typing import TYPE_CHECKING, Final

from rich.markup import escape

from flockmq.cli.commands.doctor.accelerator_trial import (
    TrialModel,
    configured_models,
    try_accelerators,
)
from flockmq.cli.commands.doctor.device_toml import check_device_toml
from flockmq.cli.commands.doctor.edge_tpu import check_edge_tpus
from flockmq.cli.commands.doctor.finding import Finding, check_port
from flockmq.cli.commands.doctor.wifi import check_wifi
from flockmq.cli.output.tables import console_for_tables
from flockmq.cli.output.text import count_of, print_json
from flockmq.cli.service.service_files import CONFIG, become_service_user, default_path
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.typed_values import exists
from flockmq_agent.core.config.device_config import Config, load
from flockmq_agent.core.interfaces.backend import RuntimeUnavailable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.engine.runtimes import tflite
from flockmq_agent.engine.runtimes.edgetpu import LIBRARY
from flockmq_broker.api.runtime import is_synchronised

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

_WORST_FIRST: Final = ("missing", "warn", "ok")


def doctor(config_path: Path | None, *, as_json: bool = False) -> int:
    """Print a summary and all findings, the worst first; return the exit status."""
    config_path = _given_or_usual(config_path)
    if config_path is not None:
        become_service_user(config_path)
    results = list(findings(config_path))
    return _report(results, "A device {} work here", as_json=as_json)


def doctor_accelerator(
    config_path: Path | None, model: Path | None, *, as_json: bool = False
) -> int:
    """Time a compiled model, or else those of device.toml, on each Edge TPU; return the exit status.

    Raises:
        ConfigError: device.toml cannot be used.
    """
    config_path = _given_or_usual(config_path)
    if config_path is not None and model is None:  # the service may be unable to read that file
        become_service_user(config_path)
    config = None if config_path is None else load(config_path)
    models = [] if config is None else configured_models(config)
    if model is not None:
        models = [TrialModel.of(model)]
    results = list(try_accelerators(_library_of(config), models))
    return _report(results, "An Edge TPU {} be used here", as_json=as_json)


def _given_or_usual(config_path: Path | None) -> Path | None:
    if config_path is None and exists(usual := default_path(CONFIG)):
        return usual
    return config_path


def _library_of(config: Config | None) -> str:
    """Return the name or path of the libedgetpu that a device loads."""
    model = None if config is None else config.model
    return (model and model.edge_tpu_library) or LIBRARY


def _report(results: list[Finding], verdict: str, *, as_json: bool) -> int:
    """Print the findings below a verdict, whose placeholder becomes `can` or `cannot`; return the exit status."""
    status = int(any(finding.state == "missing" for finding in results))
    if as_json:
        print_json({"findings": [finding._asdict() for finding in results]})
        return status
    console = console_for_tables()
    colours = {"ok": "green", "warn": "yellow", "missing": "red"}
    console.print(_summary(results, verdict))
    for finding in sorted(results, key=lambda finding: _WORST_FIRST.index(finding.state)):
        colour = colours[finding.state]
        console.print(f"[{colour}]{finding.state:>7}[/{colour}]  {escape(finding.what)}")
        if finding.advice:
            console.print(f"         {escape(finding.advice)}")
    return status


def _summary(results: list[Finding], verdict: str) -> str:
    """Return the verdict in one line, with the numbers of problems and warnings."""
    states = Counter(finding.state for finding in results)
    warnings = f", with {count_of(states['warn'], 'warning')}" if states["warn"] else ""
    if states["missing"]:
        problems = count_of(states["missing"], "problem")
        return f"[bold red]{verdict.format('cannot')}: {problems}[/]{warnings}"
    return f"[bold green]{verdict.format('can')}[/]{warnings}"


def findings(config_path: Path | None) -> Iterator[Finding]:
    """Run all checks, the most fundamental first."""
    yield from _python()
    yield from _runtimes()
    config = None
    with contextlib.suppress(ConfigError):  # `check_device_toml` reports the error
        config = None if config_path is None else load(config_path)
    yield from check_edge_tpus(_library_of(config))
    yield from check_wifi()
    yield _clock()
    yield _mosquitto()
    if config_path is None:
        yield check_port("127.0.0.1", 1883)
    else:
        yield from check_device_toml(config_path)


def _python() -> Iterator[Finding]:
    version = platform.python_version()
    good = (3, 11) <= sys.version_info[:2] <= (3, 14)
    advice = "" if good else "use Python 3.11 to 3.14"
    yield Finding("ok" if good else "missing", f"Python {version}", advice)
    bits = struct.calcsize("P") * 8
    advice = "" if bits == 64 else "LiteRT has no 32-bit wheel: use 64-bit Raspberry Pi OS"
    yield Finding(
        "ok" if bits == 64 else "warn", f"{platform.machine()}, {bits}-bit Python", advice
    )


def _runtimes() -> Iterator[Finding]:
    try:
        yield Finding("ok", f"TFLite runtime: {tflite.find_runtime().name}")
    except RuntimeUnavailable as error:
        advice = (
            "pip install ai-edge-litert (64-bit), or tflite-runtime with numpy<2 on Python 3.11"
        )
        yield Finding("warn", f"no inference: {error.reason}", advice)
    if Kind.ONNX.is_installed:
        yield Finding("ok", "ONNX Runtime is installed")
    else:
        yield Finding(
            "warn",
            "no ONNX Runtime, so ONNX models cannot run",
            "pip install onnxruntime (64-bit)",
        )


def _clock() -> Finding:
    if is_synchronised():
        return Finding("ok", "the clock is synchronised")
    return Finding(
        "warn",
        "the clock is not synchronised",
        "install chrony or systemd-timesyncd; until then, this clock decides when certificates and models expire",
    )


def _mosquitto() -> Finding:
    if shutil.which("mosquitto_sub"):
        return Finding("ok", "mosquitto_sub and mosquitto_pub are installed")
    return Finding(
        "warn", "no mosquitto_sub", "apt install mosquitto-clients, or use `flockmq sub`"
    )

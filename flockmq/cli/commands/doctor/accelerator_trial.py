"""`flockmq doctor --accelerator`: opens each Edge TPU in a worker, as a device does, and times models on it.

The report also describes the machine, so that it is a complete bug report. An accelerator that a running device or
another program uses is not opened.
"""

from __future__ import annotations

import asyncio
import contextlib
import mmap
import platform
import statistics
import time
from importlib import metadata
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np

from flockmq.cli.commands.doctor.edge_tpu import check_connection, library_package
from flockmq.cli.commands.doctor.finding import Finding
from flockmq.version import version
from flockmq_agent.contract.errors import AgentError
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.edge_tpu.hardware import find_accelerators
from flockmq_agent.engine.inference_client import InferenceClient
from flockmq_agent.engine.model_kinds import Kind, kind_of
from flockmq_agent.engine.runtimes.edgetpu import EdgeTpu, explain_crash
from flockmq_agent.models.file_digests import read_model, sha256_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.engine.edge_tpu.hardware import Accelerator
    from flockmq_agent.engine.results import ModelInfo

RUNS: Final = 20
"""Number of timed inferences: enough for a median, and within ten seconds on the slowest known CPU."""
COMPILED_SUFFIX: Final = "_edgetpu.tflite"
"""The name that `edgetpu_compiler` and model packages give to the compiled file of `NAME.tflite`."""
BOARD_NAME: Final = Path("/proc/device-tree/model")


class TrialModel(NamedTuple):
    """A file that was compiled for an Edge TPU, and the CPU's file of the same model, if there is one."""

    compiled: Path
    for_cpu: Path | None

    @classmethod
    def of(cls, compiled: Path) -> TrialModel:
        """Return a compiled file together with the CPU's file in the same folder, from which it was compiled."""
        source = compiled.with_name(compiled.name.removesuffix(COMPILED_SUFFIX) + ".tflite")
        return cls(compiled, source if source.is_file() else None)


class _Timing(NamedTuple):
    info: ModelInfo
    output: FloatArray
    text: str


def configured_models(config: Config) -> list[TrialModel]:
    """Return the compiled models of a device's cameras, and of the packages in `directory` of `[model]`."""
    models = [
        TrialModel(Path(options["edge_tpu_model"]), Path(options["model"]))
        for options in (sensor.options for sensor in config.sensors)
        if options.get("edge_tpu_model") and options.get("model")
    ]
    if config.model is not None and config.model.directory:
        files = Path(config.model.directory).glob(f"**/*{COMPILED_SUFFIX}")
        models += map(TrialModel.of, sorted(files))
    return list(dict.fromkeys(models))


def try_accelerators(library: str, models: Sequence[TrialModel]) -> Iterator[Finding]:
    """Describe this machine, and run the models on each of its accelerators."""
    yield from _describe_machine(library)
    accelerators = find_accelerators()
    if not accelerators:
        advice = "`lsusb` should list 1a6e:089a or 18d1:9302; on PCIe, the gasket driver creates /dev/apex_0"
        yield Finding("missing", "no Edge TPU is plugged in", advice)
    for accelerator in accelerators:
        yield check_connection(accelerator)
        if obstacle := accelerator.obstacle():
            advice = "if the flockmq service is using it, stop the service first: sudo systemctl stop flockmq"
            yield Finding("missing", obstacle, advice if accelerator.is_claimed else "")
        else:
            yield from asyncio.run(_try_accelerator(accelerator, library, models))
    if accelerators and not models:
        advice = f"add --model NAME{COMPILED_SUFFIX}; only a compiled model runs on the accelerator"
        yield Finding("warn", "no compiled model was run", advice)


def _describe_machine(library: str) -> Iterator[Finding]:
    board, system = platform.machine(), platform.system()
    with contextlib.suppress(OSError):
        board = f"{BOARD_NAME.read_text().rstrip(chr(0))}, {board}"
    with contextlib.suppress(OSError):
        system = platform.freedesktop_os_release()["PRETTY_NAME"]
    kernel = f"kernel {platform.release()} with pages of {mmap.PAGESIZE // 1024} KB"
    yield Finding("ok", f"{board}; {system}; {kernel}")
    versions = [f"flockmq {version()}", f"Python {platform.python_version()}"]
    for name in ("ai-edge-litert", "tflite-runtime", "numpy"):
        with contextlib.suppress(metadata.PackageNotFoundError):
            versions.append(f"{name} {metadata.version(name)}")
    versions.append(library if "/" in library else library_package() or "no libedgetpu package")
    yield Finding("ok", ", ".join(versions))


async def _try_accelerator(
    accelerator: Accelerator, library: str, models: Sequence[TrialModel]
) -> list[Finding]:
    """Open an accelerator, and run the models on it until one fails."""
    findings, step = [], f"opening {accelerator}"
    edge_tpu = EdgeTpu(library, accelerator.library_option())
    started_s = time.monotonic()
    try:
        async with InferenceClient(
            kinds=(Kind.EDGETPU,), edge_tpu=edge_tpu, on_loss=lambda _: None
        ) as client:
            findings.append(Finding("ok", f"{step} took {time.monotonic() - started_s:.1f} s"))
            for model in models:
                step = f"running {model.compiled.name} on {accelerator}"
                findings.append(await _try_model(client, model, step))
    except (InferenceError, AgentError, OSError) as problem:
        advice = explain_crash(str(problem)) or str(problem)
        if "SIGABRT" in advice:
            advice += "; libedgetpu aborts after a USB error, so try a powered hub or another cable"
        findings.append(Finding("missing", f"{step} failed", advice))
    return findings


async def _try_model(client: InferenceClient, model: TrialModel, step: str) -> Finding:
    """Time a model on the accelerator, and compare it with the CPU. Raises InferenceError, ModelMissing."""
    compiled = read_model(model.compiled)
    if kind_of(compiled) is not Kind.EDGETPU:
        advice = "compile it with edgetpu_compiler (docs/features/coral.md#compile-a-model)"
        return Finding("missing", f"{model.compiled} is not compiled for an Edge TPU", advice)
    if model.for_cpu is None:
        return Finding("ok", f"{step} takes {(await _time(client, compiled, Kind.EDGETPU)).text}")
    async with InferenceClient() as cpu:
        on_cpu = await _time(cpu, read_model(model.for_cpu), Kind.TFLITE)
    on_tpu = await _time(client, compiled, Kind.EDGETPU, on_cpu.info)
    difference = np.abs(on_tpu.output - on_cpu.output).max()
    return Finding(
        "ok",
        f"{step} takes {on_tpu.text}, and on one CPU core {on_cpu.text}; for a random input, outputs from "
        f"{on_cpu.output.min():.3g} to {on_cpu.output.max():.3g} differ by up to {difference:.3g}",
    )


async def _time(
    client: InferenceClient, data: bytes, kind: Kind, like: ModelInfo | None = None
) -> _Timing:
    """Load a file and run it on a random input, the same for each file of a model. Raises InferenceError."""
    info = await client.load(data, sha256_of(data), kind, like=like)
    features = np.random.default_rng(0).random(info.input.shape, np.float32)
    results = [await client.infer(features) for _ in range(RUNS)]
    times_ms = [result.invoke_ns / 1e6 for result in results]
    text = f"{statistics.median(times_ms):.2f} ms (at most {max(times_ms):.2f})"
    return _Timing(info, results[0].output, text)

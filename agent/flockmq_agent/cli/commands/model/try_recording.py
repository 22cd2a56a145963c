"""`flockmq model try`: runs one or two versions on a recording, and prints what they decide and where they differ."""

from __future__ import annotations

import contextlib
import json
import math
import sys
from typing import TYPE_CHECKING, Any, Final

import msgspec
import numpy as np

from flockmq_agent.cli.commands.doctor.runtime_output import without_info_lines
from flockmq_agent.cli.commands.messages.recording import open_recording
from flockmq_agent.cli.commands.model.comparison import Comparison, VersionSummary, json_values
from flockmq_agent.cli.commands.model.recorded_device import RecordedDevice, ReplayedResult
from flockmq_agent.cli.commands.model.recorded_picture import PictureForm
from flockmq_agent.cli.commands.model.recording_start import RecordingStart
from flockmq_agent.cli.commands.model.trial_settings import TrialSettings, read_labels
from flockmq_agent.cli.output.progress import progress
from flockmq_agent.cli.output.text import count_of, print_line, printable
from flockmq_agent.contract.errors import ConfigError, ModelUnusable, RecordingError
from flockmq_agent.inference.engine.model_kinds import SOURCE_KINDS
from flockmq_agent.inference.models.packing.builder import load

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence
    from pathlib import Path

    from flockmq_agent.cli.commands.model.comparison import Difference
    from flockmq_agent.cli.commands.model.recorded_device import ModelRun
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.interfaces.backend import Backend
    from flockmq_agent.inference.models.packages.package import Package
    from flockmq_agent.world.values.paths import ValuePath

SHOWN_MAX: Final = 10
"""Number of differences that are printed as text, the largest ones. They fill a screen."""
VALUES_SHOWN_MAX: Final = 40
"""An input or output with more values than this, such as a grid, is only in the JSON."""


class TrialReport(msgspec.Struct):
    """The result of trying a recording."""

    versions: list[VersionSummary]
    comparison: Comparison | None
    """Null if only one version was tried."""
    seconds: float = 0.0
    """The length of the recording."""
    runs: int = 0
    """How often the device would have run its model."""

    def add(self, model_run: ModelRun) -> None:
        """Count one run of the model."""
        self.runs += 1
        for summary, decision in zip(self.versions, model_run.decisions, strict=True):
            summary.add(model_run.at_s, decision)
        if self.comparison is not None:
            self.comparison.add(model_run)


def try_recording(
    names: Sequence[str],
    path: Path,
    config_path: Path,
    labels: Sequence[str],
    tolerance: float | None,
    out: Path | None,
) -> TrialReport:
    """Run a recording through a device's world, inputs and model, and print the result.

    Args:
        names: One or two packages.
        path: The recording.
        config_path: The device's device.toml, or a swarm's folder.
        labels: The values of --label.
        tolerance: The largest difference that counts as none; None for that of the packages' samples.
        out: A file to create, with a line of JSON for each run.

    Raises:
        ConfigError: The configuration is invalid, or its inputs do not fit a version.
        ModelMissing: A package cannot be read.
        ModelUnusable: A version does not load.
        RecordingError: The recording cannot be read or gives no result, or `out` cannot be written.
    """
    settings = TrialSettings(config_path)
    with (
        without_info_lines() as errors,
        open_recording(path) as recording,
        settings.packages(names) as packages,
    ):
        if tolerance is None:
            tolerance = max(package.draft.sample.tolerance for _, package in packages)
        report = TrialReport(
            [VersionSummary(name, package.draft.version) for name, package in packages],
            Comparison(tolerance) if len(packages) > 1 else None,
        )
        start = RecordingStart(recording)
        config = settings.config(start)
        backends = [(name, _load(package)) for name, package in packages]
        device = RecordedDevice(config, backends, read_labels(labels, config), PictureForm())
        with (
            _writer(out) as write,
            progress(lambda: (count_of(report.runs, "run"), recording.fraction_read), errors),
        ):
            for model_run in device.run(start):
                report.add(model_run)
                write(model_run)
    if not any(summary.results for summary in report.versions):
        raise RecordingError(f"{path} gives no result: {_why_no_result(report, device, config)}")
    report.seconds = device.seconds
    print_line(
        f"{config.device} runs its model {count_of(report.runs, 'time')} in {report.seconds:.1f} s"
    )
    if recording.cut_off:
        print_line(f"the end of {path} is missing; the recording was interrupted there")
    _warn_of_resizing(device)
    for summary in report.versions:
        _print_summary(summary)
    if report.comparison is not None:
        _print_comparison(report.comparison, report)
    return report


def export_inputs(
    path: Path, config_path: Path, labels: Sequence[str], form: PictureForm, out: Path
) -> TrialReport:
    """Write the inputs of each run on a recording to a new file, without a model. Raises as `try_recording` does."""
    settings, summary = TrialSettings(config_path), VersionSummary("", "")
    report = TrialReport([summary], None)
    with open_recording(path) as recording:
        start = RecordingStart(recording)
        config = settings.config(start)
        paths = read_labels(labels, config)
        device = RecordedDevice(config, [("", None)], paths, form)
        if any(form) and not device.pictures:
            raise ConfigError(
                "--size, --mean and --deviation are for pictures, but [model] takes none; remove them"
            )
        with (
            _writer(out) as write,
            progress(lambda: (count_of(report.runs, "run"), recording.fraction_read), sys.stderr),
        ):
            for model_run in device.run(start):
                labelled = _if_labelled(model_run, paths)
                report.add(labelled)
                if not labelled.decisions[0].problem:
                    write(labelled)
    if not summary.results:
        raise RecordingError(f"{path} gives no inputs: {_why_no_result(report, device, config)}")
    report.seconds = device.seconds
    print_line(
        f"{out} has the inputs of {count_of(summary.results, 'run')} in {report.seconds:.1f} s"
    )
    for picture in device.pictures.values():
        print_line(f"  {picture.describe_export()}")
    for reason, count in summary.no_result.items():
        print_line(f"  left out {count_of(count, 'run')}: {printable(reason)}")
    _warn_of_resizing(device)
    return report


def _if_labelled(model_run: ModelRun, paths: Mapping[str, ValuePath]) -> ModelRun:
    """Return a run as it is, or as one without inputs if it lacks a label."""
    lacking = next((name for name in paths if name not in model_run.labels), None)
    if lacking is None or model_run.decisions[0].problem:
        return model_run
    problem = f"the label {lacking} has no current value at {paths[lacking]}"
    return model_run._replace(decisions=[ReplayedResult({}, {}, problem)])


def _warn_of_resizing(device: RecordedDevice) -> None:
    for height, width in filter(None, {each.resized_from for each in device.pictures.values()}):
        print_line(
            f"warning: the camera's pictures were recorded at {width} x {height}, and are resized again here, so they "
            "differ from those on a device"
        )


def _load(package: Package) -> Backend:
    """Load the file that a device would run on its CPU. Raises ModelUnusable."""
    kind = next((kind for kind in SOURCE_KINDS if kind in package.paths), None)
    if kind is None:
        raise ModelUnusable(f"{package.folder} has no file that runs on the CPU")
    options = package.draft.options
    backend = load(package.read(kind), str(package.paths[kind]), kind, options)
    backend.state = options.state_of(backend.state)
    backend.inputs = options.describe_inputs(backend.inputs)
    return backend


@contextlib.contextmanager
def _writer(path: Path | None) -> Iterator[Callable[[ModelRun], object]]:
    """Yield a function that writes a run to a new file, or that does nothing if there is no path."""
    if path is None:
        yield lambda _: None
        return
    try:
        with path.open("xb") as file:
            try:
                yield lambda model_run: file.write(_line_of(model_run))
            finally:
                if not file.tell():
                    path.unlink()  # it would be in the way of the next attempt
    except FileExistsError:
        raise RecordingError(f"{path} exists already; choose another name") from None
    except OSError as error:
        raise RecordingError(f"{path} cannot be written: {error.strerror}") from None


def _line_of(model_run: ModelRun) -> bytes:
    line = {
        "at_s": model_run.at_s,
        "at_ms": model_run.at_ms,
        "inputs": json_values(
            next((decision.inputs for decision in model_run.decisions if decision.inputs), {})
        ),
        "outputs": [json_values(decision.outputs) for decision in model_run.decisions],
        "problems": [decision.problem for decision in model_run.decisions],
    }
    if model_run.labels:
        line["labels"] = model_run.labels
    return msgspec.json.encode(line, enc_hook=dict) + b"\n"


def _why_no_result(report: TrialReport, device: RecordedDevice, config: Config) -> str:
    if not device.sites:
        return "it has no messages of devices; record all topics, without a FILTER and without a prefix"
    if config.site not in device.sites:
        return f"it was recorded at the site {min(device.sites)}, but {config.device} belongs to {config.site}"
    for picture in device.pictures.values():
        if lack := picture.describe_lack():
            return lack
    problems = report.versions[0].no_result
    if problems:
        return max(problems, key=problems.__getitem__)
    return device.missing() or "the model never runs; record for longer"


def _print_summary(summary: VersionSummary) -> None:
    print_line(f"version {printable(summary.version)}: {count_of(summary.results, 'result')}")
    for name, seen in summary.outputs.items():
        print_line(
            f"  {printable(name)} from {seen.min:.3g} (at {seen.min_at_s:.1f} s) to {seen.max:.3g} "
            f"(at {seen.max_at_s:.1f} s)"
        )
    for reason, count in summary.no_result.items():
        print_line(f"  no result {count_of(count, 'time')}: {printable(reason)}")


def _print_comparison(comparison: Comparison, report: TrialReport) -> None:
    beyond = f"by more than {comparison.tolerance:.3g}"
    if not comparison.periods:
        print_line(f"the versions never differ {beyond}")
        return
    which = f"; the {SHOWN_MAX} largest" if comparison.periods > SHOWN_MAX else ""
    print_line(
        f"the versions differ {beyond} in {comparison.different_runs} of {report.runs} runs, in "
        f"{count_of(comparison.periods, 'period')}{which}:"
    )
    for difference in comparison.largest(SHOWN_MAX):
        _print_difference(difference, report.versions)


def _print_difference(difference: Difference, versions: Sequence[VersionSummary]) -> None:
    by = f" by {difference.by:.3g}" if math.isfinite(difference.by) else ""
    print_line(
        f"{difference.from_s:.1f} to {difference.to_s:.1f} s, most{by} at {difference.at_s:.1f} s"
    )
    for name, values in difference.inputs.items():
        print_line(f"  inputs.{printable(name)} = {_shown(values)}")
    for summary, outputs in zip(versions, difference.outputs, strict=True):
        outputs_text = ", ".join(
            f"{printable(name)} = {_shown(values)}" for name, values in outputs.items()
        )
        print_line(f"  version {printable(summary.version)}: {outputs_text or 'no result'}")


def _shown(values: Any) -> str:
    """Return values as a case would have them: without the batch dimension, and without last rows of zeros."""
    array = np.array(values)
    while array.ndim and len(array) == 1:
        array = np.asarray(array[0])
    while array.ndim > 1 and len(array) and array.dtype.kind == "f" and not array[-1].any():
        array = array[:-1]
    if array.size > VALUES_SHOWN_MAX:
        return f"({array.size} values; --json has them)"
    if array.dtype.kind == "f":
        array = np.char.mod("%.3g", array).astype(float)
    return json.dumps(array.tolist())

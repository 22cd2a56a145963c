"""`flockmq model try`: runs one or two versions on recordings, and prints their results, scores and differences."""

from __future__ import annotations

import json
import math
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from flockmq.cli.commands.model.comparison import (
    Comparison,
    TrialReport,
    VersionSummary,
    count_reason,
)
from flockmq.cli.commands.model.label_scores import Scorer, describe_score
from flockmq.cli.commands.model.recorded_picture import PictureForm
from flockmq.cli.commands.model.recording_series import RecordingSeries
from flockmq.cli.commands.model.run_files import run_file
from flockmq.cli.commands.model.trial_settings import split_labels
from flockmq.cli.output.progress import progress
from flockmq.cli.output.runtime_output import without_info_lines
from flockmq.cli.output.text import count_of, print_line, printable
from flockmq.models.packing.builder import load
from flockmq_agent.contract.errors import ConfigError, ModelUnusable, RecordingError
from flockmq_agent.engine.model_kinds import SOURCE_KINDS

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence
    from pathlib import Path

    from flockmq.cli.commands.model.comparison import Difference
    from flockmq.cli.commands.model.recorded_device import ModelRun
    from flockmq.cli.commands.model.run_files import Arrays, JsonLines
    from flockmq.cli.commands.model.trial_settings import TrialSettings
    from flockmq_agent.core.interfaces.backend import Backend
    from flockmq_agent.models.packages.package import Package

SHOWN_MAX: Final = 10
"""Number of differences that are printed as text, the largest ones. They fill a screen."""
VALUES_SHOWN_MAX: Final = 40
"""An input or output with more values than this, such as a grid, is only in the JSON."""


class _Trial:
    """Collects the runs of one or two versions: in the report, in their scores, and in the file of --out."""

    def __init__(
        self,
        report: TrialReport,
        scorers: Sequence[dict[str, Scorer]],
        file: JsonLines | Arrays | None,
    ) -> None:
        self._report, self._scorers, self._file = report, scorers, file
        self.left_out: dict[str, int] = {}
        """How many runs the file lacks, by reason."""

    def take(self, model_run: ModelRun) -> str:
        """Add a run. Return why no version has a result; empty if one has."""
        self._report.add(model_run)
        for scorers, decision in zip(self._scorers, model_run.decisions, strict=True):
            for name in scorers.keys() & decision.outputs.keys():
                scorers[name].add(model_run, decision.outputs[name])
        if self._file is not None:
            if problem := self._file.problem_with(model_run):
                count_reason(self.left_out, problem)
            else:
                self._file.write(model_run)
        problems = [decision.problem for decision in model_run.decisions]
        return problems[0] if all(problems) else ""

    def finish(self) -> None:
        """Add the scores to the report. Raises RecordingError if the file would be empty."""
        for summary, scorers in zip(self._report.versions, self._scorers, strict=True):
            summary.scores = {name: scorer.score() for name, scorer in scorers.items()}
        if sum(self.left_out.values()) == self._report.runs:
            reason = max(self.left_out, key=self.left_out.__getitem__)
            raise RecordingError(f"--out would be empty, since no run is complete: {reason}")


def try_recording(
    names: Sequence[str],
    paths: Sequence[Path],
    settings: TrialSettings,
    labels: Sequence[str],
    tolerance: float | None,
    out: Path | None,
) -> TrialReport:
    """Run recordings through a device's world, inputs and model, and print the result.

    Args:
        names: One or two packages.
        paths: The recordings.
        settings: The settings of the recorded devices.
        labels: The values of --label.
        tolerance: The largest difference that counts as none; None for that of the packages' samples.
        out: A file to create, with the inputs, outputs and labels of the runs.

    Raises:
        ConfigError: The configuration is invalid, or its inputs do not fit a version. The labels have no use.
        ModelMissing: A package cannot be read.
        ModelUnusable: A version does not load.
        RecordingError: A recording cannot be read, none gives a result, or `out` cannot be written.
    """
    series = RecordingSeries(paths, settings, labels, PictureForm())
    with without_info_lines() as errors, settings.packages(names) as packages, ExitStack() as files:
        if tolerance is None:
            tolerance = max(package.draft.sample.tolerance for _, package in packages)
        report = TrialReport(
            [VersionSummary(name, package.draft.version) for name, package in packages],
            Comparison(tolerance) if len(packages) > 1 else None,
        )
        backends = [(name, _load(package)) for name, package in packages]
        label_names = split_labels(labels).keys()
        outputs = [[tensor.name for tensor in backend.outputs] for _, backend in backends]
        scorers = [
            {name: Scorer(name, files) for name in label_names if name in own} for own in outputs
        ]
        unmatched = list(_describe_unmatched(label_names, report.versions, outputs))
        if labels and out is None and not any(scorers):
            raise ConfigError(f"{unmatched[0]}; give the label the name of an output")
        file = files.enter_context(run_file(out, errors)) if out else None
        trial = _Trial(report, scorers, file)
        with progress(lambda: (count_of(report.runs, "run"), series.fraction_read), errors):
            series.replay(backends, trial.take)
        trial.finish()
    report.seconds, report.gaps = series.seconds, series.gaps
    _print_report(report, series)
    for line in unmatched:
        print_line(line)
    if file is not None and (lines := list(file.describe())):
        print_line(f"{out} has:")
        lines += [f"  left out {count_of(n, 'run')}: {why}" for why, n in trial.left_out.items()]
        for line in lines:
            print_line(printable(line))
    for line in series.warnings():
        print_line(line)
    return report


def _describe_unmatched(
    labels: Collection[str], versions: Sequence[VersionSummary], outputs: Sequence[Sequence[str]]
) -> Iterator[str]:
    """Yield a sentence for each version that has no output for some labels."""
    for summary, own in zip(versions, outputs, strict=True):
        if unmatched := [name for name in labels if name not in own]:
            yield printable(
                f"version {summary.version} has no score for {', '.join(unmatched)}, since it has no output of that "
                f"name, only {', '.join(own)}"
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


def _print_report(report: TrialReport, series: RecordingSeries) -> None:
    who = " and ".join(sorted(series.devices))
    run = "runs its" if len(series.devices) == 1 else "run their"
    print_line(f"{who} {run} model {count_of(report.runs, 'time')} in {report.seconds:.1f} s")
    for line in series.describe():
        print_line(line)
    for summary in report.versions:
        _print_summary(summary)
    if report.comparison is not None:
        _print_comparison(report.comparison, report)


def _print_summary(summary: VersionSummary) -> None:
    print_line(f"version {printable(summary.version)}: {count_of(summary.results, 'result')}")
    for name, seen in summary.outputs.items():
        print_line(
            f"  {printable(name)} from {seen.min:.3g} (at {seen.min_at_s:.1f} s) to {seen.max:.3g} "
            f"(at {seen.max_at_s:.1f} s)"
        )
    for reason, count in summary.no_result.items():
        print_line(f"  no result {count_of(count, 'time')}: {printable(reason)}")
    for name, score in summary.scores.items():
        for line in describe_score(name, score):
            print_line(line)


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
    by = f" {difference.by:.3g}" if math.isfinite(difference.by) else ""
    print_line(
        f"{difference.from_s:.1f} to {difference.to_s:.1f} s, largest difference{by} at {difference.at_s:.1f} s"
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
        return f"({array.size} values; --json shows them)"
    if array.dtype.kind == "f":
        array = np.char.mod("%.3g", array).astype(float)
    return json.dumps(array.tolist())

"""`flockmq model try` without a package: exports the inputs and labels of each run on recordings, for training."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from flockmq.cli.commands.model.comparison import TrialReport, VersionSummary
from flockmq.cli.commands.model.recorded_device import ReplayedResult
from flockmq.cli.commands.model.recording_series import RecordingSeries
from flockmq.cli.commands.model.run_files import holds_arrays, run_file
from flockmq.cli.output.progress import progress
from flockmq.cli.output.text import count_of, print_line, printable

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

    from flockmq.cli.commands.model.recorded_device import ModelRun
    from flockmq.cli.commands.model.recorded_picture import PictureForm
    from flockmq.cli.commands.model.trial_settings import TrialSettings


def export_inputs(
    paths: Sequence[Path],
    settings: TrialSettings,
    labels: Sequence[str],
    form: PictureForm,
    out: Path,
) -> TrialReport:
    """Write each run that has all its inputs and labels to a new file, and print a summary.

    Raises:
        ConfigError: The configuration or a label is invalid.
        RecordingError: A recording cannot be read, no run is complete, or `out` cannot be written.
    """
    summary = VersionSummary("", "")
    report = TrialReport([summary], None)
    series = RecordingSeries(
        paths, settings, labels, form._replace(prefers_uint8=holds_arrays(out))
    )

    def take(model_run: ModelRun) -> str:
        if problem := model_run.problem or file.problem_with(model_run):
            model_run = model_run._replace(decisions=[ReplayedResult({}, {}, problem)])
        else:
            file.write(model_run)
        report.add(model_run)
        return problem

    with (
        run_file(out, sys.stderr) as file,
        progress(lambda: (count_of(report.runs, "run"), series.fraction_read)),
    ):
        series.replay([("", None)], take)
    report.seconds, report.gaps = series.seconds, series.gaps
    print_line(
        f"{out} has the inputs of {count_of(summary.results, 'run')} in {report.seconds:.1f} s"
    )
    for line in (*series.describe(), *file.describe()):
        print_line(line)
    if series.exported_picture is not None:
        print_line(f"  {series.exported_picture.describe_export()}")
    for reason, count in summary.no_result.items():
        print_line(f"  left out {count_of(count, 'run')}: {printable(reason)}")
    for line in series.warnings():
        print_line(line)
    return report

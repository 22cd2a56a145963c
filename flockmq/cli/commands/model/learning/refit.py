"""`flockmq model refit`: fits a classifier's last layer on the examples of devices or a folder, and packs it."""

from __future__ import annotations

import asyncio
import math
import shlex
import time
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
from rich.table import Table

from flockmq.cli.commands.model.learning.refit_folder import refit_on_folder
from flockmq.cli.commands.model.package_names import find_package
from flockmq.cli.output.progress import progress, waiting
from flockmq.cli.output.runtime_output import without_info_lines
from flockmq.cli.output.tables import console_for_tables, escaped
from flockmq.cli.output.text import count_of, print_line
from flockmq.features.learning.refit.classifier import version_id
from flockmq.features.learning.refit.example_files import listed
from flockmq.features.learning.refit.fleet_calls import exchange_with_fleet
from flockmq.features.learning.refit.next_version import check_layers, next_version
from flockmq.features.learning.refit.outcome import NoRefitError
from flockmq.features.learning.refit.rounds import Refit
from flockmq.models.publishing.device_calls import devices_with
from flockmq.models.publishing.signing import topics_of
from flockmq_agent.contract.errors import ModelUnusable, NoDevice
from flockmq_agent.core.config.paths import path_exists
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.packages.package import (
    PACKAGE_FILE,
    check_publishable,
    write_package,
)

if TYPE_CHECKING:
    from flockmq.cli.connection.connect import Target
    from flockmq.features.learning.refit.outcome import Outcome
    from flockmq_agent.models.manifest import Draft

FORGETTING_FRACTION: Final = 0.05
"""The fraction of people's labels among the examples from which the command warns of forgetting. A teacher's answers
cost at most three points, since they give every class a score. An estimate."""


def refit(
    name: str, version: str, out: Path | None, source: Target | Path, within_s: float
) -> dict[str, Any]:
    """Refit a package in a fleet or on a folder, write the next version, and return a description for `--json`.

    Raises:
        ModelUnusable: The model cannot be refitted, or has not improved. Nothing is written.
        ModelMissing: The package cannot be read or written.
        IdentityUnusable: The identity is not an operator's.
        NoDevice: No device answers, or none follows the model.
    """
    package = find_package(name)
    old = package.draft
    folder = out or Path(f"{old.name}-{version}")
    with without_info_lines() as errors, waiting("reading the model", errors):
        shape = check_layers(package)
    if version == old.version:
        raise ModelUnusable(f"{name} is version {version} already; give --version another name")
    check_publishable(msgspec.structs.replace(old, version=version))
    if path_exists(folder / PACKAGE_FILE):
        raise ModelUnusable(
            f"{folder} has a package already, which a rollback may need; use another --out"
        )
    try:
        if isinstance(source, Path):
            outcome = refit_on_folder(package, source, shape)
            _print_table(outcome, "folder")
            objection = outcome.objection and "it has not improved on the held-back examples"
        else:
            outcome = _ask_fleet(old, shape, source, within_s)
            _print_table(outcome, "device")
            objection = outcome.objection
        if objection:
            raise NoRefitError(objection)  # noqa: TRY301 - all reasons end in the same message
        _print_accuracy(outcome)
        forgotten = _warn_of_forgetting(outcome, old)
        with without_info_lines() as errors, waiting("testing the new version", errors):
            new = next_version(package, version, outcome.classes, outcome.change)
    except (NoRefitError, ModelUnusable) as error:
        raise ModelUnusable(f"nothing was written: {error}") from None
    write_package(folder, new.draft, new.contents, new.deltas, new.stages)
    fractions = outcome.teacher_shares()
    if fractions is not None and round(fractions[1], 2) < round(fractions[0], 2):
        print_line(
            f"asking the teacher about an estimated {fractions[1]:.0%} of the inputs would now suffice, instead of "
            f"{fractions[0]:.0%}: teacher_share = {fractions[1]:.2g}"
        )
    for attempt in new.attempts:
        print_line(str(attempt))
    _print_next_steps(old, new.draft, folder)
    return {
        "folder": str(folder),
        "name": old.name,
        "version": version,
        "devices": {
            device: {
                "examples": counted.examples,
                "improved": device in outcome.improved,
                "verified": msgspec.to_builtins(outcome.verified.get(device)),
            }
            for device, counted in outcome.counted.items()
        },
        "accuracy": None if (accuracy := outcome.accuracy()) is None else accuracy._asdict(),
        "forgotten_classes": forgotten,
        "teacher_share": None if fractions is None else round(fractions[1], 3),
        "deltas": [
            {"base": delta.base, "size_bytes": delta.content.size_bytes}
            for delta in new.draft.deltas
        ],
    }


def _ask_fleet(draft: Draft, shape: tuple[int, int], target: Target, within_s: float) -> Outcome:
    """Run the rounds with all live devices that follow the model. Raises NoRefitError, NoDevice."""
    fleet = asyncio.run(fetch_retained(target, topics_of(draft.name)))
    devices = devices_with(fleet, "model-status", draft.name) & devices_with(fleet, "status")
    if not devices:
        raise NoDevice(f"no device runs {draft.name}; publish it, and let devices collect examples")
    signer = Signer(target.identity, fleet.of_all_sites)
    with ExitStack() as progress_line:

        def say(sentence: str) -> None:
            progress_line.close()
            print_line(sentence)
            progress_line.enter_context(progress(rounds.progress))

        rounds = Refit(devices, version_id(draft), shape, within_s, time.monotonic, say)
        say(f"asking {count_of(len(devices), 'device')} about version {draft.version}")
        return asyncio.run(exchange_with_fleet(rounds.run(), target, fleet, signer, draft.name))


def _print_table(outcome: Outcome, heading: str) -> None:
    table = Table(heading, "examples", "held back", "right", "error", "improved")
    table.box, table.pad_edge = None, False
    for device, counted in outcome.counted.items():
        cells = "", "", "", "left"
        if (verified := outcome.verified.get(device)) is not None:
            before, after = verified.before, verified.after
            cells = (
                str(verified.held_back),
                f"{before.right} -> {after.right}",
                f"{before.error:.3f} -> {after.error:.3f}",
                "yes" if device in outcome.improved else "no",
            )
        table.add_row(escaped(device), str(counted.examples), *cells)
    console_for_tables().print(table)


def _print_accuracy(outcome: Outcome) -> None:
    """Say what to expect on new inputs, and whose figures say nothing about that."""
    for device, verified in outcome.verified.items():
        if not verified.things:
            print_line(
                f"the figures of {device} are too good, since it has too few lessons to hold back whole lessons for "
                "testing; teach each class several times, with different objects"
            )
    if (accuracy := outcome.accuracy()) is None:
        print_line("so the accuracy on new inputs is unknown")
        return
    measures = {0.0: "agreement with the teacher", 1.0: "accuracy"}
    measure = measures.get(outcome.labelled_fraction, "agreement with the teacher and people")
    tested = count_of(accuracy.examples, "held-back example")
    if accuracy.things < accuracy.examples:
        tested += f", worth about {count_of(accuracy.things, 'independent one')}"
    print_line(
        f"{measure}: {accuracy.before:.0%} -> {accuracy.after:.0%} on {tested}; on new inputs like them, expect "
        f"{math.floor(100 * accuracy.low)}% to {math.ceil(100 * accuracy.high)}% (95% confidence)"
    )


def _warn_of_forgetting(outcome: Outcome, draft: Draft) -> int:
    """Warn if people's labels leave some classes out, and return their number."""
    if draft.options.classes is None or outcome.labelled_fraction < FORGETTING_FRACTION:
        return 0
    names = draft.options.classes.names()
    refitted = set(outcome.classes.tolist())
    others = [name.split(",")[0] for at, name in enumerate(names) if at not in refitted]
    if others:
        print_line(
            f"warning: only {len(refitted)} of {len(names):,} classes are refitted, so expect the new version to "
            f"forget the other classes: {listed(others)}. In trials, a sixth to three quarters of the right answers "
            "for such classes were lost; label examples of each class that matters"
        )
    return len(others)


def _print_next_steps(old: Draft, new: Draft, folder: Path) -> None:
    print_line(f"created {folder}: {new.name} version {new.version}")
    if old.variant(Kind.EDGETPU) or any(stage.variant(Kind.EDGETPU) for stage in old.stages):
        print_line(
            "the new version has no file for a Coral, since the compiled one has the old weights; compile its TFLite "
            "file with edgetpu_compiler, and pack both"
        )
    if old.labels is not None:
        print_line(
            "the new version has no shipped labels, since they depend on the weights; pack its file with --examples "
            "again"
        )
    print_line(
        f"to try it on a few devices first: flockmq model publish {shlex.quote(str(folder))} --canary-share 0.2"
    )

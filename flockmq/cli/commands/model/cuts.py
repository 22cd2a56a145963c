"""`flockmq model cuts`, and the parsing and printing of pipeline stages for `flockmq model pack --cut`."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

import msgspec
from rich.table import Table

from flockmq.cli.output.progress import waiting
from flockmq.cli.output.runtime_output import without_info_lines
from flockmq.cli.output.tables import console_for_tables, escaped
from flockmq.cli.output.text import print_line
from flockmq.features.offloading.cutting.model_file import suggest_cut
from flockmq.features.offloading.cutting.stages import StagePlan, open_sources
from flockmq.models.packing.builder import read_models
from flockmq_agent.contract.errors import ModelUnusable
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.manifest import StageRequirements

if TYPE_CHECKING:
    from pathlib import Path

    from flockmq.features.offloading.cutting.stages import StagedVersion
    from flockmq_agent.models.manifest import Stage

NEEDS: Final = {
    "sensor": StageRequirements(sensor=True),
    "edgetpu": StageRequirements(accelerator="edgetpu"),
    "gpu": StageRequirements(accelerator="gpu"),
}
MEMORY: Final = "memory="


def parse_stage(text: str) -> StagePlan:
    """Parse a value of --stage: the stage's name, then its requirements, separated by colons.

    Raises:
        ModelUnusable: A requirement is unknown.
    """
    name, *words = text.split(":")
    needs = StageRequirements()
    for word in words:
        memory = word.removeprefix(MEMORY)
        if word in NEEDS:
            changed = {k: v for k, v in msgspec.structs.asdict(NEEDS[word]).items() if v}
        elif word != memory and memory.isdecimal() and int(memory) <= 1_000_000:
            changed = {"memory_mb": int(memory)}
        else:
            raise ModelUnusable(
                f"--stage {text} needs {word!r}, which is unknown; use {', '.join(NEEDS)} or {MEMORY}200 (in MB)"
            )
        needs = msgspec.structs.replace(needs, **changed)
    return StagePlan(name, needs)


def describe_needs(needs: StageRequirements) -> str:
    """Return a stage's requirements as readable text; empty if it has none."""
    words = (
        "the sensor" if needs.sensor else "",
        {"edgetpu": "an Edge TPU", "gpu": "a GPU"}.get(needs.accelerator, ""),
        f"{needs.memory_mb} MB of memory" if needs.memory_mb else "",
    )
    return ", ".join(filter(None, words))


def print_cuts(path: Path, *, as_json: bool) -> None:
    """Print the tensors at which a model file can be cut, and suggest one.

    Raises:
        ModelUnusable: The file is not a usable model.
        ModelMissing: The file cannot be read.
    """
    ((_, data),) = read_models([path])
    with without_info_lines() as errors, waiting(f"reading {path}", errors):
        files = open_sources(data, str(path))
        cuts = [cut for file in files for cut in file.cuts()]
    best = suggest_cut(cuts)
    if as_json:
        rows = [cut._asdict() | {"suggested": cut is best} for cut in cuts]
        sys.stdout.write(msgspec.json.encode({"cuts": rows}).decode() + "\n")
        return
    if not cuts:
        print_line(f"{path} cannot be cut: {files[0].explain_no_cuts()}")
        return
    table = Table("tensor", "bytes to send", "shape", "computation before", "", box=None)
    for cut in cuts:
        shape = f"{' x '.join(map(str, cut.shape))} {cut.dtype}"
        name, fraction = escaped(cut.tensor), f"{cut.work_before:.0%}"
        table.add_row(name, f"{cut.size_bytes:,}", shape, fraction, "early" * cut.shows_picture)
    console_for_tables().print(table)
    if any(cut.shows_picture for cut in cuts):
        print_line(
            "early: the image, including faces, can be restored from this tensor; cut later if images must stay with "
            "the camera"
        )
    if best is not None:
        print_line(
            f"suggested: --cut {best.tensor}, where the fewest bytes are sent with at least a tenth of the "
            "computation on each side"
            + "; but the image can be restored from that tensor"
            * best.shows_picture
        )


def print_stages(stages: StagedVersion) -> None:
    """Print the stages of a version that was cut."""
    for stage in stages.draft.stages:
        print_line(_describe(stage))
        if stage.needs.accelerator == "edgetpu" and stage.variant(Kind.EDGETPU) is None:
            print_line(
                f"stage {stage.name} has no file for an Edge TPU: compile its TFLite file, then pack again with both"
            )
    if stages.difference:
        print_line(
            f"together the stages differ from the whole model by {stages.difference:.2g} at most, since the runtime "
            "rounds differently"
        )
    else:
        print_line("together the stages give exactly the result of the whole model")


def _describe(stage: Stage) -> str:
    files = ", ".join(f"{v.kind} {v.content.size_bytes:,} bytes" for v in stage.variants)
    needs = describe_needs(stage.needs)
    needed = f"; needs {needs}" if needs else ""
    return f"stage {stage.name}: {files}, takes {stage.input.shape} {stage.input.dtype}{needed}"

"""The files of `flockmq model try --out`: arrays if the name ends in .npz, and otherwise JSON lines.

A .npz file is an uncompressed ZIP archive with a .npy file for each array. The first axis of each array is the run.
An array's header states its length, so the rows wait in temporary files beside the archive until all are known.
"""

from __future__ import annotations

import tempfile
import zipfile
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, BinaryIO, Final, TextIO

import msgspec
import numpy as np

from flockmq.cli.commands.model.comparison import json_values
from flockmq.cli.commands.model.growing_array import GrowingArray
from flockmq.cli.commands.model.new_file import new_file
from flockmq.cli.commands.model.recorded_labels import label_array
from flockmq.cli.output.progress import progress
from flockmq.cli.output.text import printable
from flockmq_agent.contract.errors import RecordingError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from flockmq.cli.commands.model.recorded_device import ModelRun
    from flockmq_agent.core.interfaces.backend import Array

OUTPUT_GROUPS: Final = ("outputs", "against")
"""The prefixes for the outputs of the tried version, and of the one that it is compared with."""


class JsonLines:
    """Writes a line of JSON for each run."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file

    def problem_with(self, model_run: ModelRun) -> str:
        """Return why the file cannot hold a run, which is never the case."""
        del model_run
        return ""

    def write(self, model_run: ModelRun) -> None:
        """Add a run."""
        line = {
            "at_s": model_run.at_s,
            "at_ms": model_run.at_ms,
            "inputs": json_values(
                next((decision.inputs for decision in model_run.decisions if decision.inputs), {})
            ),
            "outputs": [json_values(decision.outputs) for decision in model_run.decisions],
            "problems": [decision.problem for decision in model_run.decisions],
        }
        if rows := next((decision.rows for decision in model_run.decisions if decision.rows), None):
            line["rows"] = rows
        if model_run.labels:
            line["labels"] = model_run.labels
        self._file.write(msgspec.json.encode(line, enc_hook=dict) + b"\n")

    def describe(self) -> Iterator[str]:
        """Yield the lines that describe the file's contents, of which there are none."""
        yield from ()


class Arrays:
    """Writes an array for each input, output and label, and one for the times."""

    def __init__(self, file: BinaryIO, folder: Path, temporary_files: ExitStack) -> None:
        self._file, self._folder, self._temporary_files = file, folder, temporary_files
        self._arrays: dict[str, GrowingArray] = {}
        self._rounded: set[str] = set()
        """The labels with integers that float32 cannot hold."""
        self._fraction_copied = 0.0

    def problem_with(self, model_run: ModelRun) -> str:
        """Return why the arrays cannot hold a run; empty if they can."""
        if problem := model_run.problem:
            return problem
        for name, value in model_run.labels.items():
            if label_array(value) is None:
                return f"the label {name} is not a number, a text, or an array of one of these"
        return ""

    def write(self, model_run: ModelRun) -> None:
        """Add a run without a problem. Raises RecordingError if a value has another shape than before."""
        for name, row in _rows_of(model_run):
            if (array := self._arrays.get(name)) is None:
                file = self._temporary_files.enter_context(tempfile.TemporaryFile(dir=self._folder))  # noqa: SIM115 - the stack closes it
                array = self._arrays[name] = GrowingArray(file, row)
            if not array.takes(row):
                raise RecordingError(
                    f"{name} changes from {_form(array.dtype, array.row_shape)} to {_form(row.dtype, row.shape)} at "
                    f"{model_run.at_s:.1f} s, so it does not fit into one array; export to a .jsonl file instead"
                )
            array.append(row)
        self._rounded.update(name for name, value in model_run.labels.items() if _is_rounded(value))

    def describe(self) -> Iterator[str]:
        """Yield the lines that describe the file's contents."""
        for name, array in self._arrays.items():
            kind = "text" if array.dtype.kind == "U" else array.dtype.name
            yield f"  {printable(name)}: {kind} {(array.rows, *array.row_shape)}"
        for name in sorted(self._rounded):
            yield f"warning: float32 rounds the large integers of the label {printable(name)}; JSON lines keep them"

    def write_archive(self, terminal: TextIO) -> None:
        """Copy the rows into the archive, and show the progress."""
        with (
            progress(lambda: ("writing the arrays", self._fraction_copied), terminal),
            zipfile.ZipFile(self._file, "w") as archive,
        ):
            for name, array in self._arrays.items():
                with archive.open(f"{name}.npy", "w", force_zip64=True) as member:
                    array.write_header(member)
                    copied = 0
                    for block in array.blocks():
                        member.write(block.ravel().view(np.uint8).data)
                        copied += len(block)
                        self._fraction_copied = copied / array.rows


def holds_arrays(path: Path) -> bool:
    """Return whether a file of this name gets arrays."""
    return path.name.lower().endswith(".npz")


@contextmanager
def run_file(path: Path, terminal: TextIO) -> Iterator[JsonLines | Arrays]:
    """Yield the writer of a new file, which appears only if the block succeeds. Raises RecordingError."""
    with new_file(path) as file, ExitStack() as temporary_files:
        if holds_arrays(path):
            arrays = Arrays(file, path.parent, temporary_files)
            yield arrays
            arrays.write_archive(terminal)
        else:
            yield JsonLines(file)


def _rows_of(model_run: ModelRun) -> Iterator[tuple[str, Array]]:
    first = model_run.decisions[0]
    for name, array in first.inputs.items():
        if first.outputs:
            yield f"inputs/{name}", _tensor_row(array)
        else:
            is_float = array.dtype.kind == "f"
            yield f"inputs/{name}", array.astype(np.float32, copy=False) if is_float else array
    for name, ids in first.rows.items():
        yield f"rows/{name}", np.array([each or "" for each in ids])
    for group, decision in zip(OUTPUT_GROUPS, model_run.decisions, strict=False):
        for name, array in decision.outputs.items():
            yield f"{group}/{name}", _tensor_row(array)
    for name, value in model_run.labels.items():
        label = label_array(value)
        assert label is not None, "the run has no problem"
        yield f"labels/{name}", label
    yield "time_ms", np.array(model_run.at_ms, np.int64)


def _tensor_row(array: Array) -> Array:
    """Return a model's input or output without its batch dimension, and in a type that needs no pickle."""
    row = array.squeeze(0) if array.shape[:1] == (1,) else array
    return row.astype(str) if row.dtype.kind == "O" else row


def _is_rounded(label: Any) -> bool:
    if isinstance(label, list | tuple):
        return any(map(_is_rounded, label))
    return isinstance(label, int) and int(np.float32(label)) != label


def _form(dtype: np.dtype[Any], shape: tuple[int, ...]) -> str:
    kind = "text" if dtype.kind == "U" else "number"
    return f"{kind}s of shape {shape}" if shape else f"a {kind}"

"""Embeds external weights of an ONNX model in the model's own file.

PyTorch writes weights to `model.onnx.data` by default. A version has one file for each kind of runtime, and devices
load it from memory, where a second file cannot be found.

Nothing in the two files shows that they are from one export, and a later export overwrites the weights of a model that
was renamed. So weights are accepted only if their file is named after the model, and was written together with it.

This reads only the parts of the format (protobuf) that lead to tensors. A damaged file is left unchanged; the runtime
reports what is wrong with it.
"""

from __future__ import annotations

import shlex
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import ModelMissing, ModelUnusable
from flockmq_agent.engine.runtimes.protobuf import bytes_field, fields_of
from flockmq_agent.models.limits import MODEL_BYTES_MAX

if TYPE_CHECKING:
    from pathlib import Path

# Numbers of the fields that lead to a tensor, by message; from onnx.proto.
SUBMESSAGES: Final = {
    "model": {7: "graph", 20: "training", 25: "function"},
    "training": {1: "graph", 2: "graph"},
    "function": {7: "node"},
    "graph": {1: "node", 5: "tensor", 15: "sparse"},
    "node": {5: "attribute"},
    "attribute": {5: "tensor", 6: "graph", 10: "tensor", 11: "graph", 22: "sparse", 23: "sparse"},
    "sparse": {1: "tensor", 2: "tensor"},
}
RAW_DATA, EXTERNAL_DATA, DATA_LOCATION = 9, 13, 14
"""Fields of a tensor."""
EXTERNAL: Final = 1
"""Value of `data_location` for weights in another file."""
TOGETHER_S: Final = 60.0
"""The time within which one export or one copy writes both files. An estimate."""


def embed_weights(
    model: Path, data: bytes, bytes_max: int = MODEL_BYTES_MAX
) -> tuple[bytes, set[Path]]:
    """Return an ONNX file with all its weights embedded, and the files that they came from.

    Args:
        model: Path of the file. Its weights are in the same folder.
        data: The file's bytes.
        bytes_max: Maximum size of the file and its weights.

    Raises:
        ModelMissing: A weights file is missing.
        ModelUnusable: A weights file lacks some weights, is in another folder or may be from another export, or the
            total is too large.
    """
    weights = _Weights(model, bytes_max)
    try:
        whole = _embed(memoryview(data), "model", weights)
    except (ValueError, IndexError, RecursionError):
        return data, set()
    return (data if whole is None else whole), set(weights.files)


class _Weights:
    """Reads the external weights of a model."""

    def __init__(self, model: Path, bytes_max: int) -> None:
        self._model = model
        self._bytes_max = bytes_max
        self._total_bytes = 0
        self.files: dict[Path, bytes] = {}

    def read(self, described: dict[str, str]) -> bytes:
        """Return the bytes of one tensor. Raises ModelMissing, ModelUnusable."""
        name = described.get("location", "")
        if not name or PurePosixPath(name).is_absolute() or ".." in PurePosixPath(name).parts:
            raise ModelUnusable(
                f"{self._model} refers to weights in {name!r}, which is outside its own folder; export the model "
                "again, as one file"
            )
        path = self._model.parent / name
        if path not in self.files:
            self.files[path] = self._read(path)
        data = self.files[path]
        start = int(described.get("offset", 0))
        end = start + int(described["length"]) if "length" in described else len(data)
        if not 0 <= start <= end <= len(data):
            raise ModelUnusable(
                f"{path} has {len(data)} bytes, but {self._model.name} needs {end}: the two files are from different "
                "exports; export the model again"
            )
        self._total_bytes += end - start
        if self._total_bytes > self._bytes_max:
            raise _too_large(self._model, self._bytes_max)
        return data[start:end]

    def _read(self, path: Path) -> bytes:
        try:
            with path.open("rb") as file:
                data = file.read(self._bytes_max + 1)
            apart_s = abs(path.stat().st_mtime - self._model.stat().st_mtime)
        except OSError as error:
            raise ModelMissing(
                f"{self._model} has its weights in {path}, which cannot be read: {error.strerror}; put that file "
                "beside the model, or export the model as one file"
            ) from None
        if len(data) > self._bytes_max:
            raise _too_large(self._model, self._bytes_max)
        if self._model.name not in {
            path.stem,
            path.name.removesuffix("_data"),
            f"{path.stem}.onnx",
        }:
            raise _of_unknown_export(self._model, path, "is not named after it")
        if apart_s > TOGETHER_S:
            raise _of_unknown_export(self._model, path, "was written at another time")
        return data


def _of_unknown_export(model: Path, weights: Path, why: str) -> ModelUnusable:
    merge = "python -c 'import onnx, sys; onnx.save(onnx.load(sys.argv[1]), sys.argv[1])'"
    return ModelUnusable(
        f"{model} takes its weights from {weights.name}, which {why} and may be from another export; export the model "
        "as one file (in PyTorch, with external_data=False), or, if you are sure that they belong together, run "
        f"`{merge} {shlex.quote(str(model))}`"
    )


def _too_large(model: Path, bytes_max: int) -> ModelUnusable:
    return ModelUnusable(f"{model} and its weights are larger than {bytes_max} bytes")


def _embed(data: memoryview, kind: str, weights: _Weights) -> bytes | None:
    """Return a message with its weights embedded; None if they already were."""
    if kind == "tensor":
        return _embed_tensor(data, weights)
    parts, changed = [], False
    for field in fields_of(data):
        child = SUBMESSAGES[kind].get(field.number)
        whole: memoryview | bytes = field.whole
        if child is not None and isinstance(field.value, memoryview):
            embedded = _embed(field.value, child, weights)
            if embedded is not None:
                changed, whole = True, bytes_field(field.number, embedded)
        parts.append(whole)
    return b"".join(parts) if changed else None


def _embed_tensor(data: memoryview, weights: _Weights) -> bytes | None:
    fields = list(fields_of(data))
    if not any(field.number == DATA_LOCATION and field.value == EXTERNAL for field in fields):
        return None
    described = {}
    for field in fields:
        if field.number == EXTERNAL_DATA and isinstance(field.value, memoryview):
            entry = {part.number: part.value for part in fields_of(field.value)}
            key, value = (bytes(entry.get(number, b"")).decode() for number in (1, 2))
            described[key] = value
    other_fields = [
        field.whole
        for field in fields
        if field.number not in {RAW_DATA, EXTERNAL_DATA, DATA_LOCATION}
    ]
    return b"".join([*other_fields, bytes_field(RAW_DATA, weights.read(described))])

"""Reads a model's example inputs from a folder that has a subfolder of files for each label.

An array is either a single input, or has one row per input. The same holds for a `.csv` file, which is a table of
numbers. Images are scaled to the model's input size; their values lie between given levels, or else
are those that a device gives its model.
"""

from __future__ import annotations

import io
import math
import zipfile
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import numpy as np

from flockmq.cli.commands.model.learning.number_table import read_number_table
from flockmq.features.learning.label_names import label_key, name_problem, normalise_label
from flockmq.features.learning.label_space import MAKER_LABELS_MAX
from flockmq_agent.contract.errors import ModelMissing, ModelUnusable
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.tensors.image_input import picture_layout
from flockmq_agent.engine.tensors.named_arrays import arrays_of, describe_name_mismatch
from flockmq_agent.engine.tensors.picture_tensor import (
    picture_as_input,
    says_how_to_scale,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from flockmq_agent.core.interfaces.backend import Array, TensorInfo

Levels: TypeAlias = tuple[float, float]

IMAGES: Final = frozenset({".jpg", ".jpeg", ".png"})
ARRAYS: Final = frozenset({".npy", ".npz"})


def find_examples(folder: Path) -> dict[str, list[Path]]:
    """Return the files of each label, sorted by name. Hidden files are ignored.

    Raises:
        ModelMissing: A folder cannot be read.
        ModelUnusable: There are no labels, or a label has no examples or an invalid name.
    """
    examples: dict[str, list[Path]] = {}
    spellings: dict[str, Path] = {}
    for subfolder, files in files_by_folder(folder).items():
        name = normalise_label(subfolder.name)
        if problem := name_problem(name):
            raise ModelUnusable(f"the folder {subfolder}: {problem}")
        other = spellings.setdefault(label_key(name), subfolder)
        if other is not subfolder:
            raise ModelUnusable(
                f"the folders {other} and {subfolder.name} are one label; put all examples into one"
            )
        examples[name] = files
    if len(examples) > MAKER_LABELS_MAX:
        raise ModelUnusable(
            f"--examples {folder} has {len(examples)} labels, and the limit is {MAKER_LABELS_MAX}"
        )
    return examples


def files_by_folder(folder: Path) -> dict[Path, list[Path]]:
    """Return the files of each subfolder, sorted by name. Hidden files are ignored.

    Raises:
        ModelMissing: A folder cannot be read.
        ModelUnusable: There are no subfolders, or one is empty or has other files.
    """
    by_folder = {path: _listed(path) for path in _listed(folder) if path.is_dir()}
    for subfolder, files in by_folder.items():
        if not files:
            raise ModelUnusable(
                f"the folder {subfolder} is empty; put examples into it, or remove it"
            )
        for file in files:
            if file.is_dir():
                raise ModelUnusable(
                    f"{file} is a folder; put the examples directly into {subfolder}"
                )
            if file.suffix.lower() not in ARRAYS | IMAGES | {".csv"}:
                raise ModelUnusable(
                    f"{file} is not a supported file type; use .npy, .npz, .csv, .jpg or .png"
                )
    if not by_folder:
        raise ModelUnusable(f"--examples {folder} has no folders; make one for each label")
    return by_folder


def files_beside(folder: Path) -> list[Path]:
    """Return the files that are in no subfolder, and so have no label. Raises ModelMissing."""
    return [path for path in _listed(folder) if not path.is_dir()]


def _listed(folder: Path) -> list[Path]:
    """Return the sorted entries of a folder, without hidden ones. Raises ModelMissing."""
    try:
        return sorted(path for path in folder.iterdir() if not path.name.startswith("."))
    except OSError as error:
        raise ModelMissing(f"--examples: {folder} cannot be read: {error.strerror}") from None


def read_examples(
    path: Path, inputs: Sequence[TensorInfo], levels: Levels | None = None
) -> list[list[Array]]:
    """Return the examples in a file, each with an array for every input of the model.

    Args:
        path: The file.
        inputs: The model's inputs.
        levels: The input values of a black and a white pixel; None for the scaling that `inputs` describe.

    Raises:
        ModelMissing: The file cannot be read.
        ModelUnusable: The data does not fit the model.
        SensorError: An image file cannot be decoded.
        TextFileError: A table is not a text file.
    """
    try:
        return _examples(_read(path, inputs, levels), inputs)
    except OSError as error:
        raise ModelMissing(f"{path} cannot be read: {error.strerror or error}") from None
    except InferenceError as error:
        raise ModelUnusable(f"{path}: {error.reason}") from None
    except ModelUnusable as error:
        raise ModelUnusable(f"{path}: {error}") from None


def _examples(arrays: Mapping[str, Array], inputs: Sequence[TensorInfo]) -> list[list[Array]]:
    """Split arrays into single examples. Raises ModelUnusable, InferenceError."""
    rows = [_rows(arrays[tensor.name], tensor) for tensor in inputs]
    if len({len(row) for row in rows}) != 1:
        raise ModelUnusable("its arrays have different numbers of rows; save one for each example")
    if not len(rows[0]):
        raise ModelUnusable("it has no rows; remove it")
    names = [tensor.name for tensor in inputs]
    return [
        arrays_of(dict(zip(names, row, strict=True)), inputs) for row in zip(*rows, strict=True)
    ]


def _read(path: Path, inputs: Sequence[TensorInfo], levels: Levels | None) -> Mapping[str, Array]:
    """Return the arrays in a file, by the names of the inputs. Raises OSError, ModelUnusable, SensorError."""
    suffix, first = path.suffix.lower(), inputs[0]
    if suffix == ".npz":
        return _read_archive(path, inputs)
    if len(inputs) > 1:
        names = ", ".join(tensor.name for tensor in inputs)
        raise ModelUnusable(f"the model has several inputs; save them as .npz with {names}")
    if suffix in IMAGES:
        return {first.name: _read_image(path, first, levels)}
    return {first.name: read_number_table(path) if suffix == ".csv" else _load(path)}


def _load(path: Path) -> Any:
    """Load a `.npy` or `.npz` file. Raises OSError, ModelUnusable."""
    try:
        return np.load(io.BytesIO(path.read_bytes()), allow_pickle=False)
    except (ValueError, EOFError, MemoryError, zipfile.BadZipFile):
        raise ModelUnusable("it is damaged, or has no numbers; save them with numpy.save") from None


def _read_archive(path: Path, inputs: Sequence[TensorInfo]) -> Mapping[str, Array]:
    archive = _load(path)
    if not isinstance(archive, np.lib.npyio.NpzFile):
        raise ModelUnusable("it is not a .npz file; rename it to end in .npy")
    with archive:
        try:
            arrays = {name: archive[name] for name in archive.files}
        except (ValueError, EOFError, MemoryError, zipfile.BadZipFile):
            raise ModelUnusable("it is damaged, or has no numbers") from None
    if len(inputs) == len(arrays) == 1:
        return {inputs[0].name: next(iter(arrays.values()))}
    if problem := describe_name_mismatch(arrays, inputs):
        raise ModelUnusable(problem)
    return arrays


def _read_image(path: Path, tensor: TensorInfo, levels: Levels | None) -> Array:
    """Read an image, and convert it to the model's input layout and range. Raises SensorError, ModelUnusable."""
    layout = picture_layout(tensor)
    if layout is None:
        raise ModelUnusable(
            f"the model takes {tensor.shape}, which is not an image of a fixed size; save its inputs as .npy"
        )
    if levels is None and not says_how_to_scale(tensor):
        raise ModelUnusable(
            "the package does not say how to scale an image; pack it with --mean and --deviation"
        )
    from flockmq.cli.commands.model.detectors import read_stretched  # noqa: PLC0415 - it loads the code for cameras

    image = read_stretched(path, (layout.height, layout.width))
    if levels is None:
        return picture_as_input(image, tensor)
    pixels, (low, high) = picture_as_input(image, tensor._replace(pixels=())), levels
    if not tensor.is_float:
        return pixels  # an integer model accepts raw pixel values
    return np.float32(low) + pixels.astype(np.float32) * np.float32((high - low) / 255)


def _rows(array: Array, tensor: TensorInfo) -> Array:
    """Reshape an array to one row per example. Raises ModelUnusable."""
    if set(tensor.open) - {0}:
        return array[None]  # dynamic shape: only the model can tell whether the array fits
    expected, size = _longer_than_one(tensor.shape), math.prod(tensor.shape)
    if _longer_than_one(array.shape) in {expected, (size,)}:
        return array.reshape(1, *tensor.shape)
    if _longer_than_one(array.shape[1:]) in {expected, (size,)}:
        return array.reshape(-1, *tensor.shape)
    raise ModelUnusable(
        f"it has the shape {array.shape}, but the model takes {tensor.shape}, or a row for each input"
    )


def _longer_than_one(shape: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(length for length in shape if length != 1)

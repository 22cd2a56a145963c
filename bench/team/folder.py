"""The files of `deploy/team`, which are programs and not a package."""

from __future__ import annotations

import importlib.util
from typing import TYPE_CHECKING, Any, Final

import onnxruntime

from bench.common.checkouts import SOURCE

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["FOLDER", "SIMULATOR", "STEP_S", "load", "load_model"]

FOLDER: Final = SOURCE / "deploy" / "team"
MODEL_FILE: Final = "drive-1.onnx"
STEP_S: Final = 0.1
"""The time between a rover's poses, as in its agent."""


def load(name: str, folder: Path = FOLDER) -> Any:
    """Return one of a folder's modules."""
    spec = importlib.util.spec_from_file_location(name, folder / f"{name}.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def load_model(folder: Path = FOLDER) -> onnxruntime.InferenceSession:
    """Return a folder's model, which runs in the calling thread."""
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    return onnxruntime.InferenceSession(folder / MODEL_FILE, options)


SIMULATOR: Final = load("shared_simulator")

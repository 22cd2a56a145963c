"""The files of `deploy/team`, which are programs and not a package."""

from __future__ import annotations

import importlib.util
import sys
from typing import Any, Final

from bench.common.checkouts import ROOT

__all__ = ["FOLDER", "MODEL_FILE", "ROVERS", "STEP_S", "load"]

FOLDER: Final = ROOT / "deploy" / "team"
MODEL_FILE: Final = FOLDER / "drive-1.onnx"
ROVERS: Final = 5
STEP_S: Final = 0.1
"""The time between a rover's poses, as in its agent."""


def load(name: str) -> Any:
    """Return a new copy of one of the folder's modules, so that each rover has its own variables."""
    spec = importlib.util.spec_from_file_location(name, FOLDER / f"{name}.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    beside = {"hardware": load("hardware")} if name == "agent" else {}
    sys.modules.update(beside)
    try:
        spec.loader.exec_module(module)
    finally:
        for each in beside:
            del sys.modules[each]
    return module

"""Chooses the checkout whose flockmq a benchmark measures, whichever one is installed.

That is the checkout of the benchmark itself, except in the runs that `--against` starts for another one.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

__all__ = ["ROOT", "SOURCE", "VARIABLE", "import_path"]

VARIABLE: Final = "FLOCKMQ_BENCH_CHECKOUT"
ROOT: Final = Path(__file__).parents[2]
"""The folder from which the benchmarks are imported."""
SOURCE: Final = Path(__file__).resolve().parents[2]
"""Their checkout, with its other files and its history. Under `--against`, `ROOT` has only links into it."""
MEASURED: Final = Path(os.environ.get(VARIABLE) or ROOT)


def import_path(checkout: Path = MEASURED, benchmarks: Path = ROOT) -> list[Path]:
    """Return the folders from which Python imports the benchmarks, and a checkout's flockmq."""
    return list(dict.fromkeys([benchmarks, checkout, checkout / "agent", checkout / "broker"]))

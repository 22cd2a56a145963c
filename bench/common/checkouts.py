"""Chooses the checkout whose flockmq a benchmark measures, whichever one is installed.

That is the checkout of the benchmark itself, except in the runs that `--against` starts for another one.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

__all__ = ["MEASURED", "ROOT", "VARIABLE", "import_path"]

VARIABLE: Final = "FLOCKMQ_BENCH_CHECKOUT"
ROOT: Final = Path(__file__).parents[2]
"""The folder from which the benchmarks are imported."""
MEASURED: Final = Path(os.environ.get(VARIABLE) or ROOT)


def import_path(checkout: Path = MEASURED, benchmarks: Path = ROOT) -> list[Path]:
    """Return the folders from which Python imports the benchmarks, and a checkout's flockmq."""
    return list(dict.fromkeys([benchmarks, checkout, checkout / "agent", checkout / "broker"]))

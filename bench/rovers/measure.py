"""Measures one row of `rovers` in a process of its own: `python -m bench.rovers.measure SETTINGS`.

Real rows move that process into another network, and virtual ones replace its clocks.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from bench.rovers.row import FAULTS, Row

if TYPE_CHECKING:
    from collections.abc import Mapping


def main(*, name: str, warm_s: float, seconds: float, folder: str) -> Mapping[str, float | None]:
    """Return the figures of a row."""
    row = Row.parse(name)
    if row.system == "virtual":
        from bench.rovers import virtual  # noqa: PLC0415 - it imports the whole agent

        return virtual.measure(row, warm_s, seconds, Path(folder))
    if row.variant in FAULTS:
        from bench.rovers.faults import scenarios  # noqa: PLC0415 - see above

        return asyncio.run(scenarios.measure(row, warm_s, seconds))
    from bench.rovers import real  # noqa: PLC0415 - see above

    return asyncio.run(real.measure(row, warm_s, seconds))


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.write(json.dumps(main(**json.loads(sys.argv[1]))) + "\n")
    sys.stdout.flush()
    os._exit(0)  # stopping the virtual devices would take longer than measuring them

"""Makes one run of `team` in a process of its own: `python -m bench.team.measure SETTINGS`.

A real run moves that process into another network, and a virtual one replaces its clocks.
"""

from __future__ import annotations

import asyncio
import json
import logging
import signal
import sys
from typing import Any

from bench.team import real, virtual


def main(*, is_real: bool, **settings: Any) -> dict[str, float]:
    """Return the figures of a run."""
    if is_real:
        return asyncio.run(real.measure(**settings))
    return virtual.measure(**settings)


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.stdout.write(json.dumps(main(**json.loads(sys.argv[1]))) + "\n")

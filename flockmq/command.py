"""The entry point of the command `flockmq`."""

import gc
from typing import Final

__all__ = ["main"]

OBJECTS_MAX: Final = 100_000
"""Garbage collection threshold, in new objects. A command's imports create fewer objects than this, and no garbage. A
device sets its own threshold (`tune_gc`)."""


def main() -> None:
    """Run the command. Skipping garbage collection during imports and at exit saves 30 ms (measured)."""
    gc.set_threshold(OBJECTS_MAX)
    from flockmq_agent.cli.start import main as run  # noqa: PLC0415 - the threshold must be set before the imports

    try:
        run()
    finally:
        gc.freeze()

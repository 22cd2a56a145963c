"""The entry point of the command `flockmq`."""

import gc
import sys
from typing import Final

__all__ = ["main"]

OBJECTS_MAX: Final = 100_000
"""Garbage collection threshold, in new objects. A command's imports create fewer objects than this, and no garbage. A
device sets its own threshold (`tune_gc`)."""


def main() -> None:
    """Run the command. Skipping garbage collection during imports and at exit saves 30 ms (measured)."""
    gc.set_threshold(OBJECTS_MAX)
    try:
        from flockmq.cli.start import main as run  # noqa: PLC0415 - the threshold must be set before the imports
    except ImportError as error:
        if error.name != "flockmq_broker":  # that package refuses Windows, in one sentence
            raise
        sys.stderr.write(f"{error}\n")
        sys.exit(2)

    try:
        run()
    finally:
        gc.freeze()

"""The entry point of the command `flockmq`."""

import gc
from typing import Final

__all__ = ["main"]

OBJECTS_MAX: Final = 100_000
"""New objects between two searches for garbage. The imports of a command make fewer, and no garbage. A device sets its
own value (`tune_gc`)."""


def main() -> None:
    """Run the command. Not looking for garbage during imports and at the end saves 30 ms (measured)."""
    gc.set_threshold(OBJECTS_MAX)
    from flockmq_agent.cli.start import main as run  # noqa: PLC0415 - its imports take most of the time

    try:
        run()
    finally:
        gc.freeze()

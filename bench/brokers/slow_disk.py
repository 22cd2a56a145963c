"""`python -m bench.brokers.slow_disk ...`: the command `flockmq` on a disk that takes SYNC_S longer for each sync."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from flockmq.command import main
from flockmq_broker.storage.store import background_sync
from flockmq_broker.storage.store.background_sync import KernelSync

if TYPE_CHECKING:
    from collections.abc import Callable

SYNC_S: Final = 0.02
"""The delay added to each sync, as on an SD card."""


class _SlowSync(KernelSync):
    """A `KernelSync` whose completions are delayed by SYNC_S."""

    def __init__(self, on_end: Callable[[OSError | None], None]) -> None:
        def on_end_later(error: OSError | None) -> None:
            asyncio.get_running_loop().call_later(SYNC_S, on_end, error)

        super().__init__(on_end_later)


if __name__ == "__main__":
    setattr(background_sync, "KernelSync", _SlowSync)  # noqa: B010 - it is a class otherwise
    main()

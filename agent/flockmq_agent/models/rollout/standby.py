"""Keeps the previous version of a model loaded for a while, so that a rollback needs no new worker.

The standby version makes no inferences. It ends before any other version is loaded, so it does not raise the device's
peak memory. A rollback checks its manifest, its files on disk and its cases as for any version.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.reports.process_usage import memory_free_mb

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.engine.versions import LoadedVersion
    from flockmq_agent.models.manifest import Manifest

STANDBY_S: Final = 3_600.0
"""How long the previous version stays loaded after its successor is proven. An operator who watches a rollout decides
within this time; a later rollback loads the version from disk. The value is an estimate, not measured."""
FREE_MB_MIN: Final = 200
"""The previous version ends if less memory than this is free: enough for another worker with the largest model. The
value is an estimate, not measured."""
CHECK_S: Final = 5.0
"""Interval for checking whether enough memory is free to keep the standby version loaded."""


def loads_alike(loaded: Manifest, target: Manifest) -> bool:
    """Return whether two manifests have the same files, options, tensors and sample, so a worker can be reused."""
    return (
        loaded.runs_like(target)
        and loaded.tensors == target.tensors
        and loaded.sample == target.sample
    )


class StandbyVersion:
    """Holds at most one loaded version that is not in use.

    Args:
        retire: Ends a version's worker.
    """

    def __init__(self, retire: Callable[[LoadedVersion], None]) -> None:
        self._retire = retire
        self._standby: tuple[Manifest, LoadedVersion] | None = None
        self._timer: asyncio.TimerHandle | None = None

    def keep(self, manifest: Manifest, version: LoadedVersion) -> None:
        """Keep a version until STANDBY_S have passed or memory is short."""
        self.end()
        self._standby = manifest, version
        self._check(STANDBY_S)

    def find(self, target: Manifest) -> LoadedVersion | None:
        """Return the standby version if its files and settings match a manifest; otherwise None."""
        if self._standby is None:
            return None
        manifest, version = self._standby
        return version if loads_alike(manifest, target) else None

    def end(self, unless: LoadedVersion | None = None) -> None:
        """Drop the standby version and stop its worker. If that version is `unless`, its worker keeps running."""
        standby, self._standby = self._standby, None
        if self._timer is not None:
            self._timer.cancel()
        if standby is not None and standby[1] is not unless:
            self._retire(standby[1])

    def _check(self, left_s: float) -> None:
        if left_s <= 0 or memory_free_mb() < FREE_MB_MIN:
            self.end()
        else:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(CHECK_S, self._check, left_s - CHECK_S)

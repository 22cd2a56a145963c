"""Runs the version of `[model]` once more, for other devices, so that this device's decisions do not wait for them."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.interfaces.backend import InferenceError, NoTime
from flockmq_agent.inference.engine.failover_client import ModelFile
from flockmq_agent.inference.models.errors import TransferError
from flockmq_broker.base.logs import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.inference.engine.failover_client import FailoverClient, LoadedVersion
    from flockmq_agent.inference.models.packages.library import ModelLibrary
    from flockmq_agent.inference.models.rollout.acceptance import AcceptedManifest

__all__ = ["SecondWorker"]

logger = get_logger(__name__)

CHECK_S: Final = 1.0
"""How often the running version is compared. Until then others get the version before, which they still ask for."""
RETRY_S: Final = 30.0
"""Pause after the version could not be loaded, for lack of memory, say."""


class SecondWorker:
    """Follows the version that `[model]` runs.

    Args:
        client: Runs it for others.
        library: Provides its file.
        main: Returns the manifest of the version that `[model]` runs.
    """

    def __init__(
        self,
        client: FailoverClient,
        library: ModelLibrary,
        main: Callable[[], AcceptedManifest | None],
    ) -> None:
        self._client = client
        self._library = library
        self._main = main
        self.running: AcceptedManifest | None = None
        """The manifest of the version that runs here."""

    async def run(self) -> None:
        """Follow the version until cancelled."""
        loaded: LoadedVersion | None = None
        late_tries = 0
        self.running = None
        while True:
            wanted = self._main()
            before: AcceptedManifest | None = self.running
            pause_s = CHECK_S
            if wanted is not None and (before is None or wanted.variant != before.variant):
                try:
                    version = await self._load(wanted, late_tries)
                except (InferenceError, OSError, TransferError) as error:
                    logger.warning("%s is not shared for now: %s", wanted.manifest.name, error)
                    late_tries += isinstance(error, NoTime)
                    pause_s = RETRY_S
                else:
                    self._client.use(version)
                    self.running = wanted
                    if loaded is not None:
                        self._client.retire(loaded)
                    loaded = version
            elif wanted is not None:
                self.running = wanted  # the same file, perhaps in another version
            await asyncio.sleep(pause_s)

    async def _load(self, wanted: AcceptedManifest, late_tries: int) -> LoadedVersion:
        """Load a version.

        Raises:
            InferenceError: There is no memory for it, or it was late.
            OSError: The same, or there are too many processes or files.
            TransferError: Its file cannot be read.
        """
        variant = wanted.variant
        data = await self._library.read(variant.content, wanted.manifest.deltas)
        files = {variant.kind: ModelFile(data, variant.content.sha256)}
        return await self._client.prepare(files, late_tries=late_tries)

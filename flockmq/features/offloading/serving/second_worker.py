"""Runs `[model]` in a second worker for remote requests, so that they do not delay the device's own decisions."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.interfaces.backend import InferenceError, LoadTimeoutError
from flockmq_agent.engine.versions import ModelFile
from flockmq_agent.models.errors import TransferError
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_agent.engine.failover_client import FailoverClient
    from flockmq_agent.engine.versions import LoadedVersion
    from flockmq_agent.models.packages.library import ModelLibrary
    from flockmq_agent.models.rollout.acceptance import AcceptedManifest

logger = get_logger(__name__)

CHECK_S: Final = 1.0
"""Interval at which the main version is checked. Until the next check, this worker serves the previous version, which
other devices are still requesting."""
RETRY_S: Final = 30.0
"""Back-off after the version could not be loaded, for example for lack of memory."""


class SecondWorker:
    """Keeps a second worker on the same version as `[model]`.

    Args:
        client: Runs the model for other devices.
        library: Provides the model file.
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
        """The manifest of the version that the second worker runs."""

    async def run(self) -> None:
        """Mirror the main version until cancelled."""
        loaded: LoadedVersion | None = None
        late_tries = 0
        self.running = None
        while True:
            accepted = self._main()
            before: AcceptedManifest | None = self.running
            pause_s = CHECK_S
            if accepted is not None and (
                before is None or not accepted.manifest.runs_like(before.manifest)
            ):
                try:
                    version = await self._load(accepted, late_tries)
                except (InferenceError, OSError, TransferError) as error:
                    logger.warning("%s is not shared for now: %s", accepted.manifest.name, error)
                    late_tries += isinstance(error, LoadTimeoutError)
                    pause_s = RETRY_S
                else:
                    self._client.use(version)
                    self.running = accepted
                    if loaded is not None:
                        self._client.retire(loaded)
                    loaded = version
            elif accepted is not None:
                self.running = accepted  # the loaded file may now belong to another version
            await asyncio.sleep(pause_s)

    async def _load(self, accepted: AcceptedManifest, late_tries: int) -> LoadedVersion:
        """Load a version.

        Raises:
            InferenceError: There is not enough memory, or loading timed out.
            OSError: There is not enough memory, or there are too many processes or open files.
            TransferError: The model file cannot be read.
        """
        variant = accepted.variant
        data = await self._library.read(variant.content, accepted.manifest.deltas)
        files = {variant.kind: ModelFile(data, variant.content.sha256)}
        return await self._client.prepare(
            files, late_tries=late_tries, options=accepted.manifest.options
        )

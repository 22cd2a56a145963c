"""Provides the bytes of models from a device's store, its folder of packages, or its neighbours.

Files from the folder are copied into the store, deltas included, so that neighbours can fetch them. The store never
evicts the files of the running version and the previous one, nor those of stages in use. A damaged file is fetched
again, wherever it was. Errors are `TransferError`; chunks already fetched are kept for the next attempt. `read` waits
while no device has the file.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.core.reports.fields import ContentState, Download
from flockmq_agent.models.errors import ContentDamagedError, TransferError
from flockmq_agent.models.transfer.delta_fetcher import DeltaFetcher
from flockmq_broker.api.runtime import get_logger, run_to_completion

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_agent.models.file_digests import FileDigests
    from flockmq_agent.models.manifest import Delta
    from flockmq_agent.models.packages.package_folder import PackageFolder
    from flockmq_agent.models.transfer.content_store import ContentStore
    from flockmq_agent.models.transfer.transfers import Transfers

logger = get_logger(__name__)

FETCH_RETRY_S: Final = 60.0
"""Retry delay after a file could not be fetched or stored; someone may free disk space. The value is an estimate, not
measured."""


class ModelLibrary:
    """The model files available to one device.

    Args:
        files: The device's folder of packages.
        store: The device's store.
        transfers: Fetches from neighbours.
    """

    def __init__(self, files: PackageFolder, store: ContentStore, transfers: Transfers) -> None:
        self._files = files
        self._store = store
        self._transfers = transfers
        self._fetcher = DeltaFetcher(transfers, store)
        self._protecting = asyncio.Lock()

    def is_here(self, content: FileDigests) -> bool:
        """Return whether the file is on this device."""
        return self._store.holds(content.sha256) or self._files.holds(content.sha256)

    async def read(
        self,
        content: FileDigests,
        deltas: Sequence[Delta] = (),
        decayed: Callable[[], None] = lambda: None,
    ) -> bytes:
        """Return the bytes of a file, checked against their digest.

        Args:
            content: The file.
            deltas: The deltas in the file's manifest. Deltas on this device are offered to neighbours. A missing file
                is built from a delta if the base is here.
            decayed: Called if the file on disk is damaged, before the damaged chunks are fetched again.

        Raises:
            TransferError: The file cannot be fetched or stored.
        """
        bases = [delta.base for delta in deltas if delta.target == content.sha256]
        imported = await self._import(content.sha256, *(delta.content.sha256 for delta in deltas))
        if content.sha256 in imported:
            return imported[content.sha256]
        if not self._store.holds(content.sha256):
            if await asyncio.to_thread(self._files.holds, content.sha256):
                try:
                    return await asyncio.to_thread(self._files.read, content.sha256)
                except ModelMissing:  # `_import_files` has logged the reason
                    decayed()
            if bases:
                await self._import(*bases)
        if (data := await self._fetcher.fetch(content, deltas)) is not None:
            return data
        try:
            return await asyncio.to_thread(self._store.read, content.sha256)
        except ContentDamagedError:
            decayed()
            await self._fetcher.fetch(content, deltas)
            return await asyncio.to_thread(self._store.read, content.sha256)

    async def fetch_until_available(self, content: FileDigests, deltas: Sequence[Delta]) -> None:
        """Fetch a file, however long it takes. Retry after disk errors, too."""
        while True:
            try:
                await self.read(content, deltas)
            except TransferError:
                await asyncio.sleep(FETCH_RETRY_S)
            else:
                return

    async def make_available(self, content: FileDigests) -> bool:
        """Copy a file from the package folder to the store if necessary. Return whether the store has it.

        Raises:
            TransferError: The store has no space for the file, or the disk failed.
        """
        await run_to_completion(asyncio.to_thread(self._import_files, (content.sha256,)))
        return self._store.holds(content.sha256)

    async def fetch(self, content: FileDigests, deltas: Sequence[Delta] = ()) -> None:
        """Fetch a file into the store, where neighbours can fetch it too.

        Raises:
            TransferError: As `Transfers.fetch`.
        """
        await self._fetcher.fetch(content, deltas)

    def allow_upload_from(self, device: str) -> None:
        """Accept chunks that an operator uploads under this device's name."""
        self._transfers.uploader = device

    def chunks_there(self, content: FileDigests, deltas: Sequence[Delta] = ()) -> int:
        """Return how many chunks of a file in progress, and of its deltas, have arrived."""
        return self._fetcher.chunks_there(content, *(delta.content for delta in deltas))

    async def protect(self, *names: str) -> None:
        """Protect the files of the running version, and those of the previous version, from eviction."""
        async with self._protecting:
            running, before, stages = self._protected()
            same = set(names) <= set(running) or set(running) <= set(names)
            # The same version may be listed with or without its Edge TPU file.
            together = tuple(dict.fromkeys((*running, *names)))
            versions = (together, before) if same else (names, running)
            await self._protect(*versions, stages)

    async def protect_stages(self, *names: str) -> None:
        """Protect the files of the stages that this device now runs, replacing the previous stage files."""
        async with self._protecting:
            running, before, _ = self._protected()
            await self._protect(running, before, names)

    def _protected(self) -> tuple[tuple[str, ...], ...]:
        """Return the protected files of the running version, of the previous one, and of stages."""
        return (*self._store.protected, (), (), ())[:3]

    async def _protect(self, *groups: tuple[str, ...]) -> None:
        while groups and not groups[-1]:
            groups = groups[:-1]
        try:
            await asyncio.to_thread(self._store.protect, groups)
        except TransferError as error:
            logger.warning("the list of protected model files was not stored: %s", error)

    def report(self) -> ContentState:
        """Describe the files being fetched, and the results of deltas."""
        return ContentState(
            fetching={
                name: Download(
                    chunks_there=progress.chunks_there,
                    chunks=progress.chunks,
                    peers=list(progress.peers),
                )
                for name, progress in self._transfers.progress().items()
            },
            deltas=self._fetcher.report(),
        )

    async def close(self) -> None:
        """Stop fetching and serving."""
        await self._transfers.close()

    async def _import(self, *names: str) -> dict[str, bytes]:
        """Copy files from the folder to the store for neighbours, and return them. A failure is only logged."""
        try:
            imported = await run_to_completion(asyncio.to_thread(self._import_files, names))
        except TransferError as error:
            logger.warning("neighbours cannot fetch a model from this device: %s", error)
            return {}
        for content in filter(None, map(self._store.content, imported)):
            self._transfers.announce(content)
        return imported

    def _import_files(self, names: Sequence[str]) -> dict[str, bytes]:
        """Copy files from the folder to the store, except damaged ones, and return them. Blocks; use a thread."""
        imported = {}
        for name in names:
            if not self._store.holds(name) and self._files.holds(name):
                try:
                    data = self._files.read(name)
                except ModelMissing as error:
                    logger.warning("a model file cannot be used: %s", error)
                else:
                    self._store.add_checked(self._files.content(name), data)
                    imported[name] = data
        return imported

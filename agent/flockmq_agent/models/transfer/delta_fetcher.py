"""Fetches a file by a delta if possible, otherwise in full.

The smallest delta whose base is in the store is tried first. After any failure (no device has the delta, its base is
damaged, or the result is wrong) the full file is fetched. The results of deltas are counted.

Hashing takes longer than applying a delta, so only the result is hashed, and only once.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import TYPE_CHECKING, Final

from flockmq_agent.core.reports.fields import DeltaCounters
from flockmq_agent.models.errors import DeltaRefusedError, TransferError
from flockmq_agent.models.limits import STALE_S
from flockmq_agent.models.transfer.delta import apply_delta, target_sha256
from flockmq_broker.api.runtime import get_logger, run_to_completion, run_while_progressing

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.models.file_digests import FileDigests
    from flockmq_agent.models.manifest import Delta
    from flockmq_agent.models.transfer.content_store import ContentStore
    from flockmq_agent.models.transfer.transfers import Transfers

logger = get_logger(__name__)

NO_BASE: Final = "no base"
"""The failure reason counted when there is a delta, but none of the bases is on this device."""


class DeltaFetcher:
    """Fetches files into a device's store.

    Args:
        transfers: Fetches from neighbours.
        store: The device's store.
    """

    def __init__(self, transfers: Transfers, store: ContentStore) -> None:
        self._transfers = transfers
        self._store = store
        self._applied = self._saved_bytes = 0
        self._failed: Counter[str] = Counter()
        self._last_failure = ""

    async def fetch(self, content: FileDigests, deltas: Iterable[Delta] = ()) -> bytes | None:
        """Fetch a file into the store. Return at once if it is there.

        Args:
            content: The file.
            deltas: The deltas in its manifest. Those for other files are ignored.

        Returns:
            The file's checked bytes, which saves reading and hashing them again; None if the store had it already.

        Raises:
            TransferError: As `Transfers.fetch`.
        """
        if not self._store.holds(content.sha256):
            worth = [
                delta
                for delta in deltas
                if delta.target == content.sha256 and delta.content.size_bytes < content.size_bytes
            ]
            usable = [delta for delta in worth if self._store.holds(delta.base)]
            if worth and not usable:
                self._failed[NO_BASE] += 1
            for delta in sorted(usable, key=lambda delta: delta.content.size_bytes):
                if (data := await self._by_delta(content, delta)) is not None:
                    return data
        return await self._transfers.fetch(content)

    def chunks_there(self, *contents: FileDigests) -> int:
        """Return how many chunks of these files in progress have arrived."""
        progress = self._transfers.progress()
        return sum(
            progress[content.sha256].chunks_there
            for content in contents
            if content.sha256 in progress
        )

    def report(self) -> DeltaCounters:
        """Describe the results of deltas so far."""
        return DeltaCounters(
            applied=self._applied,
            saved_bytes=self._saved_bytes,
            failed=dict(self._failed),
            last_failure=self._last_failure,
        )

    async def _by_delta(self, content: FileDigests, delta: Delta) -> bytes | None:
        """Try one delta. Return the file's bytes if it is now in the store, or None."""
        try:
            await self._fetch_delta(delta.content)
            data = await run_to_completion(asyncio.to_thread(self._apply, content, delta))
        except TransferError as error:
            self._failed[error.reason] += 1
            self._last_failure = f"{content.sha256[:12]} from {delta.base[:12]}: {error}"
            logger.warning("a delta failed, so the full file is fetched: %s", self._last_failure)
            return None
        self._applied += 1
        self._saved_bytes += content.size_bytes - delta.content.size_bytes
        return data

    def _apply(self, content: FileDigests, delta: Delta) -> bytes:
        """Make a file from its base, store it, and return its bytes. Blocks; call it in a thread."""
        store = self._store
        changes = store.read(delta.content.sha256)
        try:
            data = apply_delta(changes, store.read_unchecked(delta.base))
        except DeltaRefusedError:
            store.read(delta.base)  # if the base is damaged, this marks it and raises that cause
            raise
        sha256 = target_sha256(changes)
        if len(data) != content.size_bytes or sha256 != content.sha256:
            raise DeltaRefusedError(f"the result has {len(data)} bytes and digest {sha256[:12]}")
        store.add_checked(content, data)
        return data

    async def _fetch_delta(self, content: FileDigests) -> None:
        """Fetch a delta, and give up when chunks stop arriving."""
        fetch = self._transfers.fetch(content)
        try:
            await run_while_progressing(fetch, lambda: self.chunks_there(content), STALE_S)
        except TimeoutError:
            raise DeltaRefusedError(f"no chunk of the delta arrived for {STALE_S:g} s") from None

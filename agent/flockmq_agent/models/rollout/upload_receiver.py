"""Receives the files of a new version from an operator, so that the whole fleet can fetch them.

The operator's program is connected to any device of the fleet, which may be this device or one without models. The
program calls the service `offer` of a device that tracks the model, with the signed manifest that it is going to
publish. The device then fetches the missing files one after the other: deltas, and variants of all kinds. The program
sends the chunks on `chunk/` under the name of the device that it is connected to, and queries the service `chunks` for
progress. Neighbours that have some chunks are asked as usual.

Only files in a manifest that this device would accept may be uploaded, so no byte is stored that an operator has not
signed for. There is one upload at a time: a new upload replaces the current one, and an upload ends after OFFER_IDLE_S
without a new chunk. Received chunks are kept for the next attempt.

The caller publishes the manifest afterwards. The running version is not affected by a refused offer.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.models.errors import TransferError
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.limits import OFFER_IDLE_S
from flockmq_agent.models.rollout.acceptance import ManifestRefusedError
from flockmq_broker.api.runtime import (
    cancel_and_wait,
    get_logger,
    run_while_progressing,
    start_task,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from flockmq_agent.models.file_digests import FileDigests
    from flockmq_agent.models.manifest import Delta, Manifest
    from flockmq_agent.models.packages.library import ModelLibrary
    from flockmq_agent.models.rollout.acceptance import AcceptedManifest
    from flockmq_broker.api.node import Request, RpcEndpoint

logger = get_logger(__name__)

SERVICE: Final = "offer"


class OfferReply(msgspec.Struct, frozen=True):
    """The reply to an offer."""

    wanted: tuple[str, ...] = ()
    """Digests of the missing files, in the order in which they are fetched."""
    refused: str = ""
    """Why the offer is refused or has ended; empty if it continues."""


class UploadReceiver:
    """Receives uploads on one device.

    Args:
        calls: The device's call service.
        device: The device's id.
        library: Stores the files.
        check: Returns a manifest that this device would accept, or raises ManifestRefusedError.
    """

    def __init__(
        self,
        calls: RpcEndpoint,
        device: str,
        library: ModelLibrary,
        check: Callable[[bytes], AcceptedManifest],
    ) -> None:
        self._device = device
        self._library = library
        self._check = check
        self._offer = ""
        """The sender of the last offer, and the digest of its manifest."""
        self._task: asyncio.Task[None] | None = None
        self._turn = asyncio.Lock()
        """Held while an offer is checked and started."""
        self._failure = ""
        calls.serve(SERVICE, self._serve)

    async def close(self) -> None:
        """Stop the current upload."""
        await cancel_and_wait(self._task)

    async def _serve(self, request: Request) -> bytes:
        try:
            accepted = await asyncio.to_thread(self._check, request.payload)
        except ManifestRefusedError as error:
            return _encode(OfferReply(refused=str(error)))
        async with self._turn:
            offer = f"{request.sender} {sha256_of(request.payload)}"
            return _encode(await self._take(offer, request.sender, accepted.manifest))

    async def _take(self, offer: str, sender: str, manifest: Manifest) -> OfferReply:
        """Start an upload, or report the progress of the current one."""
        try:
            missing = [
                content
                for content in manifest.contents
                if not await self._library.make_available(content)
            ]
        except TransferError as error:
            return OfferReply(refused=str(error))
        digests = tuple(dict.fromkeys(content.sha256 for content in missing))
        if offer == self._offer and self._task is not None:
            if not self._task.done():
                return OfferReply(digests)
            if self._failure:
                failure, self._failure, self._offer = self._failure, "", ""
                return OfferReply(digests, failure)
        await self.close()
        self._offer, self._failure = offer, ""
        if missing:
            self._library.allow_upload_from(sender)
            name = f"{self._device} receiving an upload"
            self._task = start_task(self._fetch(missing, manifest), name)
        return OfferReply(digests)

    async def _fetch(self, missing: list[FileDigests], manifest: Manifest) -> None:
        for content in missing:
            try:
                await self._fetch_while_progressing(content, manifest.deltas)
            except (TransferError, TimeoutError) as error:
                self._failure = str(error) or f"no chunk arrived for {OFFER_IDLE_S:g} s"
                logger.warning("%s: the upload failed: %s", self._device, self._failure)
                return

    async def _fetch_while_progressing(self, content: FileDigests, deltas: Sequence[Delta]) -> None:
        """Fetch a file. Raises TimeoutError if chunks stop arriving."""
        await run_while_progressing(
            self._library.fetch(content, deltas),
            lambda: self._library.chunks_there(content, deltas),
            OFFER_IDLE_S,
        )


def _encode(offered: OfferReply) -> bytes:
    return msgspec.json.encode(offered)

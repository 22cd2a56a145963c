"""Imports model versions from the backbone into a site, with the gateway acting as the uploader.

An operator stores a version's files at the backbone, with a signed manifest for each site. The gateway offers the
manifest to a device that tracks the model, fetches only the files that this device lacks, and uploads them. Then the
gateway publishes the manifest in the mesh, where the usual trial, canaries and rollback apply.

A failed import, for example while no device of the site tracks the model, is retried after RETRY_S.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

from flockmq.models.publishing.node_access import NodeAccess
from flockmq.models.publishing.signing import topics_of
from flockmq.models.publishing.site_rollout import FILES_PREFIX
from flockmq.models.publishing.upload import upload
from flockmq_agent.contract.errors import AgentError, ModelMissing
from flockmq_agent.core.signed_documents.retained import fetch_retained
from flockmq_agent.core.signed_documents.signer import Signer
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.limits import CHUNK_BYTES_MAX
from flockmq_agent.models.manifest import InvalidManifestError, read_manifest
from flockmq_broker.api.errors import FlockmqError
from flockmq_broker.api.runtime import get_logger, time_limit
from flockmq_broker.api.security import (
    ManifestSignatureError,
    manifest_in,
    read_envelope,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq.features.sites.gateway.outbox import SiteMessage
    from flockmq_agent.models.file_digests import FileDigests
    from flockmq_agent.models.manifest import Manifest
    from flockmq_broker.api.node import BrokerNode

logger = get_logger(__name__)

RETRY_S: Final = 60.0
INDEX_DIGITS_MAX: Final = 6
"""Maximum digits of a chunk index in a topic. Python refuses to parse numbers with thousands of digits."""
FILE_S_MAX: Final = 600.0
"""Timeout for fetching one file: 64 MiB at 1 Mbit/s."""


class VersionImporter:
    """Imports model versions into one site.

    Args:
        node: The gateway's node.
        listen: Subscribes to a filter at the backbone (True), or unsubscribes (False).
    """

    def __init__(self, node: BrokerNode, listen: Callable[[str, bool], None]) -> None:
        self._node = node
        self._listen = listen
        self._access: NodeAccess | None = None
        """Created when the first version is imported."""
        self._chunks: dict[str, dict[int, bytes]] = {}
        """The chunks of each file being fetched, by digest and index. An empty chunk has not arrived yet."""
        self._arrived = asyncio.Event()
        self._fetching: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        """A lock for each digest: a superseded version may still be waiting for a file that its successor needs too."""

    def on_chunk(self, message: SiteMessage) -> None:
        """Store a chunk of a file that is being fetched."""
        sha256, _, index = message.topic.removeprefix(FILES_PREFIX).partition("/")
        chunks = self._chunks.get(sha256)
        if chunks is None or not index.isdecimal() or len(index) > INDEX_DIGITS_MAX:
            return
        if chunks.get(int(index)) == b"" and len(message.payload) <= CHUNK_BYTES_MAX:
            chunks[int(index)] = message.payload
            self._arrived.set()

    async def adopt(self, message: SiteMessage) -> None:
        """Upload a version's files to a device, then publish its manifest in the mesh. Retry until done."""
        topic, payload, _ = message
        try:
            manifest = read_manifest(manifest_in(read_envelope(payload)))
        except (ManifestSignatureError, InvalidManifestError) as error:
            logger.warning("%s: invalid manifest from the backbone: %s", self._node.device, error)
            return
        problem = ""
        while True:
            try:
                await self._adopt(topic, payload, manifest)
            except (AgentError, FlockmqError) as error:
                if str(error) != problem:
                    problem = str(error)
                    text = "%s: version %s of %s cannot be imported yet: %s"
                    logger.info(text, self._node.device, manifest.version, manifest.name, error)
                await asyncio.sleep(RETRY_S)
            else:
                return

    async def _adopt(self, topic: str, payload: bytes, manifest: Manifest) -> None:
        if self._access is None:
            self._access = NodeAccess(self._node, None)
        fleet = await fetch_retained(self._access, topics_of(manifest.name))
        current = Signer(None, fleet.retained).current(topic)
        if current is not None and current.version.counter >= manifest.counter:
            return
        files = _BackboneFiles(self, manifest)
        await upload(self._access, fleet, payload, manifest, files)
        self._node.publish_nowait(topic, payload)

    async def fetch(self, content: FileDigests) -> bytes:
        """Fetch a file from the backbone.

        Raises:
            ModelMissing: The file is missing or corrupt.
        """
        async with self._fetching.setdefault(content.sha256, asyncio.Lock()):
            return await self._fetch(content)

    async def _fetch(self, content: FileDigests) -> bytes:
        chunks = self._chunks[content.sha256] = dict.fromkeys(range(content.count), b"")
        topic_filter = f"{FILES_PREFIX}{content.sha256}/+"
        self._listen(topic_filter, True)  # noqa: FBT003 - the callback is called by position
        try:
            async with time_limit(FILE_S_MAX):
                while not all(chunks.values()):
                    self._arrived.clear()
                    async with time_limit(RETRY_S):
                        await self._arrived.wait()
        except TimeoutError:
            received = sum(map(bool, chunks.values()))
            raise ModelMissing(
                f"the backbone has {received} of {content.count} parts of a file; publish the version again"
            ) from None
        finally:
            self._listen(topic_filter, False)  # noqa: FBT003 - the callback is called by position
            del self._chunks[content.sha256]
        data = b"".join(chunks.values())
        if sha256_of(data) != content.sha256:
            raise ModelMissing("the backbone has a damaged file; publish the version again")
        return data


class _BackboneFiles:
    """Blocking access to a version's files at the backbone, for the worker thread of `upload`."""

    def __init__(self, rollout: VersionImporter, manifest: Manifest) -> None:
        self._importer = rollout
        self._contents = {content.sha256: content for content in manifest.contents}
        self._loop = asyncio.get_running_loop()

    def read_content(self, sha256: str) -> bytes:
        """Return the bytes of a file. Raises ModelMissing."""
        fetching = self._importer.fetch(self._contents[sha256])
        return asyncio.run_coroutine_threadsafe(fetching, self._loop).result()

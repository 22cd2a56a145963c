"""Uploads the files of a version to a device before the version is published, so that the fleet can always get them.

`device_calls.py` chooses the device. If one refuses the files or fails, the next one is tried. The sender offers the
signed manifest, the device returns the digests of missing files, and the sender sends those in chunks, deltas first.
Chunks that the device already has, from an interrupted upload or from its neighbours, are not sent again.
`flockmq_agent/models/rollout/upload_receiver.py` is the receiving side.

The sender polls which chunks have arrived, and keeps about a second of them in transit, so that none expires on a slow
link. On failure, `NoDevice` has the reason of each device, and the devices keep what they received.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

import msgspec

from flockmq.models.publishing.device_calls import ANSWER_S, DeviceCalls
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.contract.text.printable import printable
from flockmq_agent.models.rollout.upload_receiver import SERVICE as OFFER
from flockmq_agent.models.rollout.upload_receiver import OfferReply
from flockmq_agent.models.transfer.chunks import SERVICE as CHUNKS
from flockmq_agent.models.transfer.chunks import (
    ChunkQuery,
    ChunkReply,
    decode_bitmap,
    encode_bitmap,
    encode_chunk,
    transfer_id,
)
from flockmq_broker.api.topics import chunk_topic

if TYPE_CHECKING:
    from flockmq_agent.core.signed_documents.access import Connection, FleetAccess
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.models.file_digests import FileDigests
    from flockmq_agent.models.manifest import Manifest

WINDOW_MIN: Final = 2
"""Chunks in transit at the start and on a slow link: one that is being sent, and the next."""
WINDOW_MAX: Final = 16
"""Maximum number of chunks in transit: 1 MiB for most models, as between devices."""
TRANSIT_S: Final = 1.0
"""The send window grows while chunks arrive within this time: half of the mesh's longest retransmission time-out."""
POLL_MIN_S: Final = 0.002
"""Shortest pause after a poll that shows no progress. It doubles with each further one."""
POLL_S: Final = 0.2
"""The longest pause between two polls."""
IDLE_S: Final = 15.0
"""A device without progress for this long has failed. Devices wait twice as long for an upload."""


class VersionFiles(Protocol):
    """A source of a version's files, such as a `Package`."""

    def read_content(self, sha256: str) -> bytes:
        """Return the bytes of a file. Called in a thread; raises `ModelMissing`."""


class UploadResult(NamedTuple):
    """The result of an upload: the device that has the files, and how much was sent."""

    device: str
    sent_bytes: int
    missing: int = 0
    """Number of files that the device lacks and that could not be sent, because there is no package."""


async def upload(
    access: FleetAccess,
    fleet: FleetSnapshot,
    payload: bytes,
    manifest: Manifest,
    package: VersionFiles | None,
) -> UploadResult:
    """Upload all files of a version to a device.

    Args:
        access: Connects to a device.
        fleet: What that device has retained.
        payload: The signed manifest, as it will be published.
        manifest: The same manifest, decoded.
        package: The files; None: only ask a device which files it lacks.

    Raises:
        ModelMissing: A file of the package has changed.
        NoDevice: No device accepts the files.
    """
    async with access.connect() as client:
        calls = DeviceCalls(client, access, fleet)
        await calls.subscribe()
        failures = []
        async for device in calls.find_receivers(manifest.name, manifest.contents[0]):
            sender = _Sender(access, client, calls, device, payload)
            try:
                missing_digests = await sender.offer()
                if package is None:
                    return UploadResult(device, 0, len(missing_digests))
                return UploadResult(device, await sender.send(missing_digests, manifest, package))
            except NoDevice as error:
                failures.append(str(error))
    raise NoDevice("; ".join(failures))


class _ChunkWindow:
    """Decides which chunks of a file to send next."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._size = WINDOW_MIN
        self._sent_s: dict[int, float] = {}
        """When each chunk in transit was sent."""

    def take(self, have: int, now_s: float) -> list[int]:
        """Return the chunks to send, given those that the device has. A chunk is repeated once it has expired."""
        for index, sent_s in list(self._sent_s.items()):
            if have >> index & 1 or now_s - sent_s > ANSWER_S:
                del self._sent_s[index]
                change = 1 if now_s - sent_s < TRANSIT_S else -1
                self._size = min(max(self._size + change, WINDOW_MIN), WINDOW_MAX)
        missing = [
            index
            for index in range(self._count)
            if not (have >> index & 1 or index in self._sent_s)
        ]
        chosen = missing[: max(self._size - len(self._sent_s), 0)]
        self._sent_s.update(dict.fromkeys(chosen, now_s))
        return chosen


async def _pause(waited_s: float) -> None:
    """Wait before the next poll. The pause grows with `waited_s`, the time since the last progress."""
    await asyncio.sleep(min(max(waited_s, POLL_MIN_S), POLL_S))


class _Sender:
    """Uploads a version to one device."""

    def __init__(
        self,
        access: FleetAccess,
        client: Connection,
        calls: DeviceCalls,
        device: str,
        payload: bytes,
    ) -> None:
        self._access = access
        self._client = client
        self._calls = calls
        self._device = device
        self._payload = payload
        self._sent_bytes = 0
        self._present_bytes = 0
        """Bytes of the requested files that the device is known to have."""

    async def send(
        self, digests: tuple[str, ...], manifest: Manifest, package: VersionFiles
    ) -> int:
        """Send the wanted files, and return how many bytes were sent."""
        contents = {content.sha256: content for content in manifest.contents}
        if not contents.keys() >= set(digests):
            raise NoDevice(
                f"{self._device} asks for files that are not part of this version; connect to another device"
            )
        total_bytes = sum(contents[sha256].size_bytes for sha256 in digests)

        def describe() -> tuple[str, float]:
            present = min(self._present_bytes, total_bytes)
            what = f"uploading to {self._device}: {present / 1e6:.1f} of {total_bytes / 1e6:.1f} MB"
            return what, present / total_bytes if total_bytes else 1.0

        with self._access.progress(describe):
            for sha256 in digests:
                data = await asyncio.to_thread(package.read_content, sha256)
                await self._send_file(contents[sha256], data)
            await self._wait_until_stored()
        return self._sent_bytes

    async def _send_file(self, content: FileDigests, data: bytes) -> None:
        """Send missing chunks until the device has all of them."""
        before_bytes = self._present_bytes
        clock = asyncio.get_running_loop().time
        before, since_s, window = -1, clock(), _ChunkWindow(content.count)
        while True:
            have = await self._fetch_chunk_bits(content)
            received = -1 if have is None else have.bit_count()
            self._present_bytes = before_bytes + min(
                max(received, 0) * content.chunk_bytes, content.size_bytes
            )
            if received == content.count:
                return
            if received > before:
                before, since_s = received, clock()
            elif clock() - since_s > IDLE_S:
                raise NoDevice(
                    f"{self._device} has accepted no more data for {IDLE_S:.0f} s; try again, and the "
                    "upload continues where it stopped"
                )
            else:
                await _pause(clock() - since_s)
            if have is None:
                window = _ChunkWindow(content.count)
                await self.offer()  # raises an error if the device has stopped the upload
            else:
                await self._send_chunks(content, data, window.take(have, clock()))

    async def _send_chunks(self, content: FileDigests, data: bytes, indices: list[int]) -> None:
        fleet, transfer = self._calls.fleet, transfer_id(content.sha256)
        topic = chunk_topic(
            site=fleet.site, to=self._device, sender=fleet.device, transfer=transfer
        )
        publishes = []
        for index in indices:
            begin, length = content.span(index)
            self._sent_bytes += length
            chunk = encode_chunk(index, 0, content.count, data[begin : begin + length])
            publishes.append(self._client.publish(topic, chunk, timeout_s=len(indices) * IDLE_S))
        await asyncio.gather(*publishes)

    async def _wait_until_stored(self) -> None:
        """Wait until the device has written all files to disk."""
        clock = asyncio.get_running_loop().time
        since_s = clock()
        while await self.offer():
            if clock() - since_s > IDLE_S:
                raise NoDevice(
                    f"{self._device} has not stored all files after {IDLE_S:.0f} s; try again"
                )
            await _pause(clock() - since_s)

    async def offer(self) -> tuple[str, ...]:
        """Offer the version, and return the digests of the files that the device lacks.

        Raises:
            NoDevice: The device refuses the version.
        """
        offered = await self._calls.call(self._device, OFFER, self._payload, OfferReply)
        if offered.refused:
            reason = f"{printable(offered.refused)}{_advice(offered.refused)}"
            raise NoDevice(f"{self._device} refuses the version: {reason}")
        return offered.wanted

    async def _fetch_chunk_bits(self, content: FileDigests) -> int | None:
        """Return the chunks that the device has, as a bit set; None before it has started."""
        nothing = encode_bitmap(0, content.count)
        question = ChunkQuery(content.sha256, content.chunk_bytes, nothing)
        answer = await self._calls.call(
            self._device, CHUNKS, msgspec.json.encode(question), ChunkReply
        )
        return None if answer.have is None else decode_bitmap(answer.have, content.count)


def _advice(refusal: str) -> str:
    """Return a hint to append to a device's refusal; empty if the refusal needs none."""
    if refusal == "unsigned":  # a device without an identity appends its own advice
        return "; sign it as an operator, with --identity"
    if refusal.startswith("another model's"):
        return "; specify the model in [model] or [share] there"
    return ""

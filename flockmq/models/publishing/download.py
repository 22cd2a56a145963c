"""Downloads a file of a published version from a device, with the queries by which devices fetch it from each other."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from flockmq.models.publishing.device_calls import ANSWER_S, DeviceCalls
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.models.file_digests import sha256_of
from flockmq_agent.models.limits import ASK_CHUNKS_MAX
from flockmq_agent.models.transfer.chunks import (
    SERVICE,
    ChunkInvalid,
    ChunkQuery,
    ChunkReply,
    decode_chunk,
    encode_bitmap,
    transfer_id,
)
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import chunk_topic

if TYPE_CHECKING:
    from flockmq_agent.core.signed_documents.access import FleetAccess
    from flockmq_agent.core.signed_documents.retained import FleetSnapshot
    from flockmq_agent.models.file_digests import FileDigests


async def download(
    access: FleetAccess, fleet: FleetSnapshot, name: str, content: FileDigests
) -> bytes:
    """Return a file of the model `name`, from the first device that has it.

    Raises:
        NoDevice: No device sends the file.
    """
    async with access.connect() as client:
        calls = DeviceCalls(client, access, fleet, "cannot send models")
        await calls.subscribe()
        failures = []
        async for device in calls.find_receivers(name, content):
            try:
                return await _download_from(device, access, calls, content)
            except NoDevice as error:
                failures.append(str(error))
    raise NoDevice("; ".join(failures))


async def _download_from(
    device: str, access: FleetAccess, calls: DeviceCalls, content: FileDigests
) -> bytes:
    site, transfer = calls.fleet.site, transfer_id(content.sha256)
    nothing = encode_bitmap(0, content.count)
    chunks: dict[int, bytes] = {}
    async with access.connect() as client:  # a call drops the other messages of its connection
        await client.subscribe(
            chunk_topic(site=site, to=calls.fleet.device, sender=device, transfer=transfer)
        )
        while lacking := [index for index in range(content.count) if index not in chunks]:
            wanted = tuple(lacking[:ASK_CHUNKS_MAX])
            query = ChunkQuery(content.sha256, content.chunk_bytes, nothing, wanted)
            reply = await calls.call(device, SERVICE, msgspec.json.encode(query), ChunkReply)
            if not (coming := set(wanted).intersection(reply.coming)):
                raise NoDevice(f"{device} does not have the file")
            try:
                async with time_limit(ANSWER_S):
                    while not coming <= chunks.keys():
                        chunk = decode_chunk((await anext(client.messages)).payload, content.count)
                        if chunk.data:
                            chunks[chunk.index] = chunk.data
            except (TimeoutError, ChunkInvalid):
                raise NoDevice(f"{device} has not sent the file") from None
    data = b"".join(chunks[index] for index in range(content.count))
    if sha256_of(data) != content.sha256:
        raise NoDevice(f"{device} has sent a damaged file")
    return data

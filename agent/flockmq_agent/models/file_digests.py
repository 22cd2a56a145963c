"""Identifies a model file by its digest and the digests of its chunks.

Chunks have 60 KiB, or more if there would otherwise be more than CHUNKS_MAX. Each chunk is checked against its own
digest when it arrives, and the complete file against its digest before it is used. The digests come from a signed
manifest. A `FileDigests` with contradictory numbers raises `ValueError`, or `msgspec.ValidationError` when it is
decoded. Source: SHA-256, FIPS 180-4; chunk digests in the manifest as in Uptane and SUIT.
"""

from __future__ import annotations

import base64
import hashlib
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.models.limits import (
    CHUNK_BYTES_MAX,
    CHUNK_BYTES_MIN,
    CHUNK_BYTES_STEP,
    CHUNKS_MAX,
    MODEL_BYTES_MAX,
)
from flockmq_agent.models.wrong_downloads import describe_wrong_download

if TYPE_CHECKING:
    from pathlib import Path

DIGEST_BYTES: Final = 32
_DIGESTS_CHARACTERS_MAX: Final = (CHUNKS_MAX * DIGEST_BYTES + 2) // 3 * 4


class FileDigests(msgspec.Struct, frozen=True, gc=False):
    """The size of a file, its digest and those of its chunks. A manifest has them in the field `content`."""

    sha256: Annotated[str, Meta(pattern=r"^[0-9a-f]{64}\Z")]
    """Digest of the whole file, in hex."""
    size_bytes: Annotated[int, Meta(ge=1, le=MODEL_BYTES_MAX)]
    chunk_bytes: Annotated[int, Meta(ge=1, le=CHUNK_BYTES_MAX)]
    """Size of each chunk except the last, which may be shorter."""
    chunks: Annotated[str, Meta(max_length=_DIGESTS_CHARACTERS_MAX)]
    """The SHA-256 of each chunk, 32 bytes each, concatenated and in base64."""

    def __post_init__(self) -> None:
        """Refuse contradictory numbers.

        Raises:
            ValueError: There is not one digest for each chunk, or there are too many chunks.
        """
        if self.count > CHUNKS_MAX:
            raise ValueError(
                f"the file has {self.count} chunks; the limit is {CHUNKS_MAX}, so use larger ones"
            )
        try:
            digests = base64.b64decode(self.chunks, validate=True)
        except ValueError:
            raise ValueError("the digests of the chunks are not base64") from None
        if len(digests) != self.count * DIGEST_BYTES:
            raise ValueError(
                f"{len(digests)} bytes of digests, but {self.size_bytes} bytes in chunks of {self.chunk_bytes} need "
                f"{self.count * DIGEST_BYTES}"
            )

    @property
    def count(self) -> int:
        """The number of chunks."""
        return -(-self.size_bytes // self.chunk_bytes)

    def digests(self) -> list[bytes]:
        """Return the SHA-256 of each chunk."""
        joined = base64.b64decode(self.chunks)
        return [joined[at : at + DIGEST_BYTES] for at in range(0, len(joined), DIGEST_BYTES)]

    def digest(self, index: int) -> bytes:
        """Return the SHA-256 of one chunk. This is ten times as fast as decoding all digests."""
        begin, end = index * DIGEST_BYTES, (index + 1) * DIGEST_BYTES
        first, last = begin // 3, -(-end // 3)  # base64 uses four characters for three bytes
        return base64.b64decode(self.chunks[4 * first : 4 * last])[begin - 3 * first :][
            :DIGEST_BYTES
        ]

    def span(self, index: int) -> tuple[int, int]:
        """Return the start and length of a chunk, in bytes."""
        begin = index * self.chunk_bytes
        return begin, min(self.chunk_bytes, self.size_bytes - begin)


def sha256_of(data: bytes | memoryview) -> str:
    """Return the digest in hex."""
    return hashlib.sha256(data).hexdigest()


def read_model(path: Path, bytes_max: int = MODEL_BYTES_MAX) -> bytes:
    """Read a model file.

    Raises:
        ModelMissing: It cannot be read, is too large for any device, or is something else, such as a web page.
    """
    try:
        with path.open("rb") as file:
            data = file.read(bytes_max + 1)
    except OSError as error:
        raise ModelMissing(f"{path} cannot be read: {error.strerror}") from None
    if len(data) > bytes_max:
        raise ModelMissing(
            f"{path} is larger than {bytes_max >> 20} MiB, the largest model that devices load; quantise it, or "
            "check that this is the right file"
        )
    if wrong := describe_wrong_download(data):
        raise ModelMissing(f"{path} {wrong}")
    return data


def digests_of(data: bytes, chunk_bytes: int = 0) -> FileDigests:
    """Compute the digests of a file. Takes 1.5 ms a megabyte; call it in a thread for large files.

    Args:
        data: The bytes.
        chunk_bytes: The chunk size, if it is already determined; 0 for the best one.

    Raises:
        ValueError: There are no bytes, more than MODEL_BYTES_MAX, or too many chunks.
    """
    if not 1 <= len(data) <= MODEL_BYTES_MAX:
        raise ValueError(
            f"the file has {len(data)} bytes, but a model must have 1 to {MODEL_BYTES_MAX}"
        )
    if not chunk_bytes:
        least_bytes = -(-len(data) // CHUNKS_MAX)
        chunk_bytes = max(CHUNK_BYTES_MIN, -(-least_bytes // CHUNK_BYTES_STEP) * CHUNK_BYTES_STEP)
    if len(data) > CHUNKS_MAX * chunk_bytes:  # check before computing any digest
        raise ValueError(
            f"{len(data)} bytes in chunks of {chunk_bytes}; the limit is {CHUNKS_MAX} chunks"
        )
    view = memoryview(data)
    pieces = (view[at : at + chunk_bytes] for at in range(0, len(data), chunk_bytes))
    digests = b"".join(hashlib.sha256(piece).digest() for piece in pieces)
    return FileDigests(sha256_of(data), len(data), chunk_bytes, base64.b64encode(digests).decode())

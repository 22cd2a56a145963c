"""The whole values of replaced settings. A history entry has only the beginning of a long one."""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from flockmq_broker.api.security import manifest_in, read_envelope

if TYPE_CHECKING:
    from collections.abc import Container, Iterable

PastValues: TypeAlias = dict[str, dict[str, str]]
"""By a setting's key, then by the digest of a version: its value as JSON, oldest first."""
CHARACTERS_MAX: Final = 2 * 1024 * 1024
"""Maximum size of all past values, which each change writes to disk. That is 32 calibrations for each of 50 cameras,
and a dozen halls of 1,000 shelves."""


class _Valued(msgspec.Struct):
    value: msgspec.Raw = msgspec.Raw(b"")


def values_in(payloads: Iterable[bytes], digests: Container[str]) -> dict[str, str]:
    """Return, by digest, the values of the valid documents whose digest is wanted."""
    documents = (manifest_in(read_envelope(payload)) for payload in payloads if payload)
    return {
        digest: bytes(msgspec.json.decode(data, type=_Valued).value).decode()
        for data in documents
        if (digest := sha256(data).hexdigest()) in digests
    }


def within_limit(values: PastValues) -> PastValues:
    """Evict the oldest values of the setting that takes the most room, so that halls do not displace calibrations."""
    remaining = {key: dict(by_digest) for key, by_digest in values.items() if by_digest}
    sizes = {key: sum(map(len, by_digest.values())) for key, by_digest in remaining.items()}
    while sum(sizes.values()) > CHARACTERS_MAX:
        key = max(sizes, key=sizes.__getitem__)
        sizes[key] -= len(remaining[key].pop(next(iter(remaining[key]))))
    return remaining

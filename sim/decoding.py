"""Lets the devices of a simulation share decoded bundles, since all of them decode the same bytes."""

from __future__ import annotations

from contextlib import contextmanager
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.delivery import delivery, intake
from flockmq_broker.mesh.wire import frame

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["shared_decoding"]

CACHE_SIZE: Final = 256
"""Size of the cache of decoded bundles. Most copies of a bundle arrive soon after the first."""


@contextmanager
def shared_decoding() -> Iterator[None]:
    """Memoise the bundle decoders within the context."""
    decoders: list[tuple[Any, str]] = [
        (frame, "decode_header"),
        (intake, "decode_body"),
        (delivery, "decode_body"),
    ]
    originals = [getattr(module, name) for module, name in decoders]
    for (module, name), original in zip(decoders, originals, strict=True):
        setattr(module, name, lru_cache(CACHE_SIZE)(original))
    try:
        yield
    finally:
        for (module, name), original in zip(decoders, originals, strict=True):
            setattr(module, name, original)

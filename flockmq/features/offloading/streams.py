"""Streams of requests to a streaming model, from `fleet.infer` or HTTP.

A serving device has one state for each model. A caller numbers its requests, and sends all of them to the device that
got the first. Request 0 claims that device's state, and resets it. Any other request is refused unless it directly
follows the last one that ran there, so no answer rests on another caller's inputs, or on a lost or repeated one. After
any failure, the caller begins a new stream.
"""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from flockmq.features.offloading.wire.messages import StreamStep

STREAMS_MAX: Final = 1_024
"""Beyond this number, the least recently used stream ends. A device's programs need two for each model or version."""


class _Stream(NamedTuple):
    device: str
    last: StreamStep


class OpenStreams:
    """The streams of the callers on one device, by model and caller."""

    def __init__(self) -> None:
        self._streams: dict[tuple[str, str], _Stream] = {}

    def holder(self, key: tuple[str, str]) -> str:
        """Return the device that has a stream's state; empty if there is no such stream."""
        stream = self._streams.get(key)
        return "" if stream is None else stream.device

    def end(self, key: tuple[str, str]) -> None:
        """Let the next request begin a new stream, on any device."""
        self._streams.pop(key, None)

    @contextmanager
    def step(
        self, key: tuple[str, str], device: str, *, streams: bool
    ) -> Iterator[StreamStep | None]:
        """Yield the next request's position in its stream; None unless the model `streams`. An exception ends it."""
        before = self._streams.pop(key, None)
        if not streams:
            yield None
            return
        if before is not None and before.device == device:
            step = before.last.following()
        else:
            step = StreamStep(secrets.token_hex(8), 0)
        self._streams[key] = _Stream(device, step)
        if len(self._streams) > STREAMS_MAX:
            self.end(next(iter(self._streams)))
        try:
            yield step
        except BaseException:
            self.end(key)
            raise

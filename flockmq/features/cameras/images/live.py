"""Live views of cameras. A frame is encoded or fetched only when a viewer asks for it, and all viewers share it.

A device gets the frames of another device's camera from the binary service `live-view`. The request is a `LiveRequest`
and the answer a `LiveFrame`, both in MessagePack; an empty answer means that there is no newer frame.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.features.cameras.images.limits import (
    CACHED_IMAGES_MAX,
    LIVE_ANSWER_BYTES_MAX,
    LIVE_CALL_S,
    LIVE_FRACTION_MAX,
    LIVE_GAP_S,
)
from flockmq_agent.core.interfaces.images import SensorView  # noqa: TC001 - msgspec reads the annotations
from flockmq_broker.api.runtime import store_newest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Hashable

    from flockmq_broker.api.node import RpcEndpoint

SERVICE: Final = "live-view"


class LiveRequest(msgspec.Struct, frozen=True):
    """A request for a camera's newest frame."""

    sensor: str
    after: int | None = None
    """The frame that the viewer has, which is not sent again."""


class LiveFrame(msgspec.Struct, frozen=True):
    """A live view's image, with the camera's results for that frame."""

    view: SensorView
    jpeg: bytes


@dataclass(slots=True)
class _SharedView:
    frame: LiveFrame | None = None
    due_s: float = 0.0
    """When the next frame may be made."""
    making: asyncio.Lock = field(default_factory=asyncio.Lock)


class LiveFrames:
    """The last frame of each live view. It limits how often new frames are made."""

    def __init__(self) -> None:
        self._views: dict[Hashable, _SharedView] = {}
        """The last frame of at most CACHED_IMAGES_MAX views, the least recently used first."""

    async def get(
        self, key: Hashable, make: Callable[[LiveFrame | None], Awaitable[LiveFrame | None]]
    ) -> LiveFrame | None:
        """Return the present frame of a view. If a new one is due, it is made by `make`, which gets the last one."""
        view = self._views.get(key, _SharedView())
        store_newest(self._views, key, view, CACHED_IMAGES_MAX)
        async with view.making:
            began_s = time.monotonic()
            if began_s >= view.due_s:
                view.frame = await make(view.frame)
                took_s = time.monotonic() - began_s
                view.due_s = began_s + max(LIVE_GAP_S, took_s / LIVE_FRACTION_MAX)
        return view.frame


async def fetch_frame(
    calls: RpcEndpoint, device: str, sensor: str, last: LiveFrame | None
) -> LiveFrame | None:
    """Return the newest frame of another device's camera, which may be `last`.

    Raises:
        CallError, Refused: The device does not answer, or refuses.
        ValueError: The answer is no frame.
    """
    request = msgspec.msgpack.encode(LiveRequest(sensor, last.view.frame if last else None))
    answer = await calls.call(
        device, SERVICE, request, timeout=LIVE_CALL_S, binary=True, repeatable=True
    )
    if len(answer) > LIVE_ANSWER_BYTES_MAX:
        raise ValueError(f"its answer has {len(answer)} bytes")
    return msgspec.msgpack.decode(answer, type=LiveFrame) if answer else last

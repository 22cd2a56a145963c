"""Keeps the newest images of other devices, so that the page has them when it is first opened."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final, NamedTuple

from flockmq.features.cameras.images.limits import CACHED_IMAGES_MAX, SENT_BYTES_MAX
from flockmq_agent.core.parts.base import Part
from flockmq_broker.api.runtime import store_newest
from flockmq_broker.api.topics import contract

if TYPE_CHECKING:
    from flockmq_agent.core.parts.context import PartContext
    from flockmq_broker.api.topics import Delivered

_JPEG: Final = b"\xff\xd8"


class _ReceivedImage(NamedTuple):
    jpeg: bytes
    received_ns: int


class ReceivedImages(Part):
    """The part that collects images on a device with `[http]`."""

    def __init__(self, context: PartContext) -> None:
        self._device = context.node.device
        self.newest: dict[tuple[str, str], _ReceivedImage] = {}
        """The newest images from other devices, least recently updated first."""
        prefix = f"flock/v1/{context.config.site}/picture/"
        context.node.subscribe(self._on_messages, prefixes=(prefix,), takes_samples=True)

    def _on_messages(self, batch: list[Delivered]) -> None:
        for message in batch:
            if message.origin == self._device:
                continue
            if contract.classify(message.topic).name != "picture":
                continue
            ids, jpeg = contract.parse(message.topic), message.payload
            if not jpeg.startswith(_JPEG) or len(jpeg) > SENT_BYTES_MAX:
                continue
            key = ids["device"], ids["sensor"]
            image = _ReceivedImage(jpeg, time.monotonic_ns())
            store_newest(self.newest, key, image, CACHED_IMAGES_MAX)

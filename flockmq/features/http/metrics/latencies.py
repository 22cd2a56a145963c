"""Latency histograms of a device. They are filled by events, and exist only if there is an HTTP server."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

import msgspec

from flockmq_broker.api.node import DeliveryEvent, Event
from flockmq_broker.api.runtime import Histogram
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from flockmq.features.http.metrics.families import Families
    from flockmq_broker.api.node import BrokerNode
    from flockmq_broker.api.topics import Delivered


class _Inference(msgspec.Struct):
    """The one field of `Inference` that the histogram needs."""

    latency_ms: float


class LatencyHistograms:
    """The histograms of one device.

    Args:
        node: The device's node.
        site: The device's site.
    """

    def __init__(self, node: BrokerNode, site: str) -> None:
        self._device = node.device
        topic = topic_names.inference_topic(site=site, device=node.device, name="x")
        self._decode = msgspec.json.Decoder(_Inference).decode
        self._decisions = Histogram()
        self._waits = Histogram()
        self._syncs = Histogram()
        node.subscribe(self._on_results, prefixes=(topic.removesuffix("x"),), takes_samples=True)
        node.watch_events(self._on_event)
        node.watch_syncs(self._syncs.add)

    def collect(self) -> Families:
        """Return the histograms."""
        from flockmq.features.http.metrics.families import histograms  # noqa: PLC0415 - loaded with the first HTTP client

        yield histograms(
            "decision_seconds", "From a reading's capture to the result", "", {"": self._decisions}
        )
        yield histograms(
            "message_wait_seconds",
            "How long messages from other devices took to arrive",
            "",
            {"": self._waits},
        )
        yield histograms(
            "store_sync_seconds", "How long the disk took to sync", "", {"": self._syncs}
        )

    def _on_results(self, batch: list[Delivered]) -> None:
        for message in batch:
            if message.origin == self._device and not message.rebuild:
                # A local program may have published any payload on this topic.
                with suppress(ValueError, RecursionError):
                    self._decisions.add(self._decode(message.payload).latency_ms / 1000)

    def _on_event(self, event: Event) -> None:
        """Record the wait of a delivery, whose messages share one origin and creation time."""
        if (
            isinstance(event, DeliveryEvent)
            and event.published_ns
            and not event.rebuild
            and event.origin != self._device
        ):
            self._waits.add(max(0, time.monotonic_ns() - event.published_ns) / 1e9)

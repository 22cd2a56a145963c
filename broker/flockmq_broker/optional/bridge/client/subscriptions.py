"""A bridge's subscriptions: their division among packets that every broker accepts, and the broker's answers."""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Final

from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.broker_packets import read_suback
from flockmq_broker.mqtt.reason_texts import FAILURE, reason_text

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from flockmq_broker.optional.bridge.client.mqtt_client import Client

FILTERS_MAX: Final = 8
"""Filters in one packet. AWS IoT Core disconnects a client that sends more."""
HEAD_BYTES: Final = 13
"""The maximum length of a SUBSCRIBE without its filters, with a subscription identifier."""
PACKET_IDS: Final = 65_535
RETRY_NS: Final = 60_000_000_000
"""Interval at which refused filters are tried again. Somebody who has mended the access rules waits this long."""


class Subscriptions:
    """The subscriptions of one connection, with the filters as the broker knows them."""

    def __init__(self) -> None:
        self.refused: dict[str, str] = {}
        """By refused filter: a description for the status."""
        self._options: dict[str, tuple[int, int]] = {}
        """By filter: its QoS and its subscription identifier."""
        self._unanswered: dict[int, list[str]] = {}
        """The filters of each SUBSCRIBE, by packet id."""
        self._packet_ids = count()
        self._retry_ns = 0

    @property
    def is_answered(self) -> bool:
        """Whether the broker has accepted or refused each filter."""
        return not self._unanswered

    def subscribe(self, client: Client, filters: Mapping[str, int], identifier: int) -> None:
        """Subscribe to filters, each at its QoS."""
        self._options |= {name: (qos, identifier) for name, qos in filters.items()}
        for batch in in_packets(filters, client.connack.packet_bytes_max):
            packet_id = self._next_id()
            self._unanswered[packet_id] = batch
            client.write(
                packets.encode_subscribe(
                    packet_id,
                    [(name, filters[name]) for name in batch],
                    mqtt5=client.mqtt5,
                    no_local=True,
                    retain_as_published=True,
                    identifier=identifier,
                )
            )

    def unsubscribe(self, client: Client, filters: Iterable[str]) -> None:
        """End subscriptions that the session has from an earlier connection."""
        for batch in in_packets(filters, client.connack.packet_bytes_max):
            client.write(packets.encode_unsubscribe(self._next_id(), batch, mqtt5=client.mqtt5))

    def on_suback(self, body: bytes, now_ns: int, *, mqtt5: bool) -> None:
        """Note the broker's answer to a SUBSCRIBE."""
        names = self._unanswered.pop(packets.parse_packet_id(body[:2]), [])
        for name, code in zip(names, read_suback(body, mqtt5=mqtt5), strict=False):
            if code >= FAILURE:
                self.refused[name] = f"{name}: {reason_text(code)}" if mqtt5 else name
            else:
                self.refused.pop(name, None)
        self._retry_ns = now_ns + RETRY_NS

    def retry(self, client: Client, now_ns: int) -> None:
        """Subscribe to the refused filters again if that is due."""
        if self.is_answered and now_ns >= self._retry_ns:
            for name in self.refused:
                qos, identifier = self._options[name]
                self.subscribe(client, {name: qos}, identifier)

    def _next_id(self) -> int:
        return next(self._packet_ids) % PACKET_IDS + 1


def in_packets(filters: Iterable[str], packet_bytes_max: int) -> Iterator[list[str]]:
    """Yield the filters for each packet, given the broker's maximum packet size."""
    batch: list[str] = []
    size_bytes = HEAD_BYTES
    for name in filters:
        name_bytes = len(name.encode()) + 3  # with its length and its options
        if batch and (len(batch) >= FILTERS_MAX or size_bytes + name_bytes > packet_bytes_max):
            yield batch
            batch, size_bytes = [], HEAD_BYTES
        batch.append(name)
        size_bytes += name_bytes
    if batch:
        yield batch

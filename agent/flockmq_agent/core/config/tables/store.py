"""`[store]` of device.toml."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from flockmq_agent.core.config.tables.types import ConfigTable
from flockmq_broker.api.runtime import parse_duration
from flockmq_broker.api.topics import TopicError, check_topic_filter

KEEP_TOPICS_MAX = 256
"""Maximum filters in `keep_topics`: as many as anybody writes by hand. The value is an estimate, not measured."""


class StoreConfig(ConfigTable, frozen=True):
    """`[store]`: what this device stores, and how safely.

    Each message of 100 bytes that is kept, or waits on disk for a client or a bridge, writes 0.2 kB. At 100 a second,
    that is 1.7 GB a day, so choose a high-endurance SD card.
    """

    durability: Literal["power", "process"] = "power"
    """The failure that an acknowledged publish survives: a power cut, or only a crash of the process. With `process`, a
    power cut loses the last five seconds."""
    relay_log: Literal["memory", "disk"] = "memory"
    """Where other devices' messages wait for devices that missed them. On disk they survive a restart."""
    keep: str | int | float | None = None
    """How long messages are stored for subscriptions such as `$past/1h/home/#`, as in "24h"; default: not at all."""
    keep_topics: Annotated[tuple[str, ...], Meta(max_length=KEEP_TOPICS_MAX)] | None = None
    """Filters of the topics that `keep` applies to; default: all, including flockmq's own."""
    log_mb: Annotated[int, Meta(ge=16, le=100_000)] = 1000
    """Disk quota for queued and stored messages; 128 MB of the disk always stay free. Above it, expired and superseded
    messages are dropped, and then the oldest of the largest backlog."""

    @property
    def keep_s(self) -> float:
        """`keep` in seconds; 0 if it is not set. Raises ValueError."""
        return 0.0 if self.keep is None else parse_duration(str(self.keep))


def store_problem(store: StoreConfig) -> str:
    """Check `[store]`. Return the first error, or an empty string."""
    try:
        keeps = store.keep_s > 0
    except ValueError as error:
        return f"keep in [store]: {error}"
    if store.keep_topics is not None and not keeps:
        return 'keep_topics in [store] needs a time; add keep = "24h", or remove it'
    if store.keep_topics == ():
        return (
            "keep_topics in [store] is empty; list topic filters, or remove it to keep all topics"
        )
    for topic_filter in store.keep_topics or ():
        try:
            check_topic_filter(topic_filter)
        except TopicError as error:
            return f"keep_topics in [store] has {topic_filter!r}: {error}"
    return ""

"""What sites tell each other at the backbone, and which topics they use there.

Below `flock/v1/`:

    {site}/summary              what a site looks like, retained
    {site}/part                 the same of the other part of a split site, for the gateway that writes the summary
    {site}/wanted-by/{asker}/{gateway}
                                what another site wants to know of it, retained; while that site is split, each part has
                                a gateway that asks for the devices there
    {site}/...                  messages of the site, as long as somebody wants them

Retained values carry the clock that orders them in their mesh, as the first field of their JSON: `{"clock_": 123, ...`.
While a site is split, each part tells what it knows, and others keep the newest value.

In its own mesh, each device has the retained topic `{site}/wanted/{device}`: what its clients want of other sites.
"""

from __future__ import annotations

import re
from typing import Annotated, Final

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from flockmq_broker.topics.contract import COUNTER_MAX
from flockmq_broker.topics.topic_names import Id, TopicError, check_topic_filter, is_id

__all__ = [
    "ALL_SUMMARIES",
    "AWAY_MS",
    "FILTERS_MAX",
    "FILTER_CHARACTERS_MAX",
    "Summary",
    "Wanted",
    "asked_site",
    "decode_summary",
    "decode_wanted",
    "mark_clock",
    "read_clock",
    "summary_topic",
    "wanted_by_topic",
]

PREFIX: Final = "flock/v1/"
ALL_SUMMARIES: Final = f"{PREFIX}+/summary"
"""The only filter with a wildcard for the site that asks other sites."""
FILTERS_MAX: Final = 64
"""Filters that a device may want of other sites, and one site of another. A page needs one, a forecaster four."""
FILTER_CHARACTERS_MAX: Final = 512
"""Twice the longest topic of a site."""
NAMES_MAX: Final = 32
"""Devices, models, counts and problems that a summary names. All of them have 4 KB at most."""
AWAY_MS: Final = 150_000
"""A site whose summary was not repeated for so long is away: two may be lost."""

Number = Annotated[int, Meta(ge=0, le=1_000_000)]
Text = Annotated[str, Meta(max_length=200)]
Total = Annotated[int, Meta(ge=-COUNTER_MAX, le=COUNTER_MAX)]
"""A longer number would be none for Prometheus, and the page could not show it."""


class Wanted(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a device or a site wants to know."""

    filters: Annotated[
        tuple[Annotated[str, Meta(max_length=FILTER_CHARACTERS_MAX)], ...],
        Meta(max_length=FILTERS_MAX),
    ]
    """Topic filters."""
    since: Annotated[str, Meta(max_length=64)] = ""
    """Changes when the asker may have missed something, and needs the current state again."""
    joins: bool = False
    """Of a device: whether it is a gateway. Then topics of other sites come from there only."""


class Summary(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a site looks like from outside."""

    by: Id
    """The gateway that wrote it."""
    at_ms: Annotated[int, Meta(ge=0, lt=2**53)]
    """Wall time of the writer, milliseconds since 1970."""
    devices: Annotated[dict[Annotated[str, Meta(max_length=16)], Number], Meta(max_length=8)] = {}
    """How many devices are `up`, `lost`, `stopped` or `unheard`."""
    missing: Annotated[tuple[Id, ...], Meta(max_length=NAMES_MAX)] = ()
    """Devices that are lost; the first ones if there are many."""
    models: Annotated[
        dict[Id, dict[Annotated[str, Meta(max_length=32)], Number]], Meta(max_length=NAMES_MAX)
    ] = {}
    """How many devices run each version of each model."""
    counters: Annotated[
        dict[Id, Annotated[int, Meta(ge=1, le=COUNTER_MAX)]], Meta(max_length=NAMES_MAX)
    ] = {}
    """The counter of each model's current version, which may have been published within the site."""
    obstacles: Number = 0
    counts: Annotated[dict[Id, Total], Meta(max_length=NAMES_MAX)] = {}
    """The site's totals, by name."""
    problems: Annotated[tuple[Text, ...], Meta(max_length=NAMES_MAX)] = ()
    """What needs a person, in words."""

    def with_part(self, other: Summary) -> Summary:
        """Return the summary of a split site, by what its other part knows."""
        found = len(set(self.missing) - set(other.missing))
        devices = {**self.devices, "up": self.devices.get("up", 0) + found}
        devices["lost"] = devices.get("lost", 0) - found
        models = {name: dict(versions) for name, versions in self.models.items()}
        for name, versions in other.models.items():
            if name in models or len(models) < NAMES_MAX:
                for version, number in versions.items():
                    known = models.setdefault(name, {})
                    known[version] = known.get(version, 0) + number
        counters = dict(self.counters)
        for name, counter in other.counters.items():
            if name in counters or len(counters) < NAMES_MAX:
                counters[name] = max(counter, counters.get(name, 0))
        split = f"split: {self.by} and {other.by} do not reach each other"
        return replace(
            self,
            devices={state: number for state, number in devices.items() if number > 0},
            missing=tuple(name for name in self.missing if name in other.missing),
            models=models,
            counters=counters,
            problems=tuple(dict.fromkeys((split, *self.problems, *other.problems)))[:NAMES_MAX],
        )

    def is_away(self, now_ms: int) -> bool:
        """Return whether the site has not been heard of lately."""
        return now_ms - self.at_ms > AWAY_MS


_wanted: Final = msgspec.json.Decoder(Wanted).decode
_summary: Final = msgspec.json.Decoder(Summary).decode


def decode_wanted(payload: bytes) -> Wanted | None:
    """Return what is wanted; None if the payload is invalid."""
    try:
        wanted = _wanted(payload)
        for topic_filter in wanted.filters:
            check_topic_filter(topic_filter)
    except (ValueError, RecursionError):  # errors of msgspec and `TopicError` are ValueErrors
        return None
    return wanted


def decode_summary(payload: bytes) -> Summary | None:
    """Return a summary; None if the payload is invalid."""
    try:
        return _summary(payload)
    except (ValueError, RecursionError):
        return None


_CLOCK: Final = re.compile(rb'{"clock_":(\d{1,19})(?:}|,(?="))')


def mark_clock(payload: bytes, clock: int) -> bytes:
    """Return a retained value with its clock, as it crosses the backbone. What is no JSON object has none."""
    if payload and not payload.startswith(b'{"'):
        return payload
    return b'{"clock_":%d' % clock + (b"," + payload[1:] if payload else b"}")


def read_clock(payload: bytes) -> tuple[bytes, int]:
    """Return a value as its site has it, and its clock; 0: it has none."""
    found = _CLOCK.match(payload)
    if found is None:
        return payload, 0
    rest = payload[found.end() :]
    return b"{" + rest if rest else b"", int(found[1])


def summary_topic(site: str) -> str:
    """Return the topic of a site's summary."""
    return _below(site, "summary")


def wanted_by_topic(site: str, asker: str, gateway: str) -> str:
    """Return the topic on which a gateway of `asker` tells what it wants of `site`."""
    return _below(site, "wanted-by", asker, gateway)


def asked_site(topic_filter: str, own: str) -> str | None:
    """Return the site that a filter asks, or `+` for the summaries of all; None if it asks none.

    A filter with a wildcard in place of the site means the own site only, as it always did.
    """
    if topic_filter == ALL_SUMMARIES:
        return "+"
    if not topic_filter.startswith(PREFIX):
        return None
    site, _, rest = topic_filter[len(PREFIX) :].partition("/")
    return site if rest and site != own and is_id(site) else None


def _below(site: str, *levels: str) -> str:
    for level in (site, *levels):
        if not is_id(level):
            raise TopicError(
                f"{level!r} is not a valid id in a topic; use 1 to 32 of a-z, 0-9 and -"
            )
    return PREFIX + "/".join((site, *levels))

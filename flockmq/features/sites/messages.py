"""The topics and payloads that sites exchange at the backbone.

Topics below `flock/v1/`:

    {site}/summary              the site's `SiteSummary`, retained
    {site}/part                 the summary of one partition of a split site, for the gateway that publishes `summary`
    {site}/wanted-by/{subscriber}/{gateway}
                                the `SubscriptionInterest` of the remote site `subscriber` in `site`, retained; while
                                `subscriber` is split, the gateway of each partition publishes its own interest
    {site}/...                  the site's messages, exported while a remote site subscribes to them

Retained values carry the clock that orders them in their mesh as the first field of their JSON: `{"clock_": 123, ...`.
While a site is split, each partition exports the values that it has, and importers keep the newest.

Inside its own mesh, each device retains the subscription interest of its clients on `{site}/wanted/{device}`.
"""

from __future__ import annotations

import re
from typing import Annotated, Final

import msgspec
from msgspec import Meta
from msgspec.structs import replace

from flockmq_broker.api.topics import COUNTER_MAX, Id, TopicError, check_topic_filter, is_id

PREFIX: Final = "flock/v1/"
ALL_SUMMARIES: Final = f"{PREFIX}+/summary"
"""The only filter with a wildcard at the site level that subscribes to remote sites."""
FILTERS_MAX: Final = 64
"""Maximum number of filters in one subscription interest, of a device or of a site. A page needs one, a forecaster
four."""
FILTER_CHARACTERS_MAX: Final = 512
"""Maximum length of a filter: twice that of a site's longest topic."""
NAMES_MAX: Final = 32
"""Maximum number of devices, models, counts and problems, each, that a summary lists. Together they take at most 4 KB.
"""
AWAY_MS: Final = 150_000
"""A site counts as away if its summary is older than this, which allows for two missed summaries."""

Number = Annotated[int, Meta(ge=0, le=1_000_000)]
Text = Annotated[str, Meta(max_length=200)]
Total = Annotated[int, Meta(ge=-COUNTER_MAX, le=COUNTER_MAX)]
"""A total in a summary. Prometheus and the page cannot represent larger numbers."""


class SubscriptionInterest(msgspec.Struct, frozen=True, omit_defaults=True):
    """The topics of remote sites that a device or a site subscribes to."""

    filters: Annotated[
        tuple[Annotated[str, Meta(max_length=FILTER_CHARACTERS_MAX)], ...],
        Meta(max_length=FILTERS_MAX),
    ]
    """Topic filters."""
    since: Annotated[str, Meta(max_length=64)] = ""
    """An opaque token. It changes when the subscriber may have missed messages and needs the full state again."""
    joins: bool = False
    """Whether the device is a gateway; unused between sites. In a mesh with a gateway, only gateways may deliver
    messages on the topics of remote sites."""


class SiteSummary(msgspec.Struct, frozen=True, omit_defaults=True):
    """The status of a site, as published to other sites and operators."""

    by: Id
    """The gateway that published the summary."""
    at_ms: Annotated[int, Meta(ge=0, lt=2**53)]
    """Wall time of the writer, milliseconds since 1970."""
    devices: Annotated[dict[Annotated[str, Meta(max_length=16)], Number], Meta(max_length=8)] = {}
    """How many devices are `up`, `lost`, `stopped` or `unheard`."""
    missing: Annotated[tuple[Id, ...], Meta(max_length=NAMES_MAX)] = ()
    """The lost devices; at most the first NAMES_MAX."""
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
    """Descriptions of the problems that need an operator's attention."""

    def merged_with(self, other: SiteSummary) -> SiteSummary:
        """Return this summary merged with the summary of the other partition of a split site."""
        up_in_other = len(set(self.missing) - set(other.missing))
        devices = {**self.devices, "up": self.devices.get("up", 0) + up_in_other}
        devices["lost"] = devices.get("lost", 0) - up_in_other
        models = {name: dict(versions) for name, versions in self.models.items()}
        for name, versions in other.models.items():
            if name in models or len(models) < NAMES_MAX:
                for version, number in versions.items():
                    version_counts = models.setdefault(name, {})
                    version_counts[version] = version_counts.get(version, 0) + number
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
        """Return whether the summary is so old that the site counts as away."""
        return now_ms - self.at_ms > AWAY_MS


_decode_interest: Final = msgspec.json.Decoder(SubscriptionInterest).decode
_summary: Final = msgspec.json.Decoder(SiteSummary).decode


def decode_interest(payload: bytes) -> SubscriptionInterest | None:
    """Decode a subscription interest; return None if the payload is invalid."""
    try:
        interest = _decode_interest(payload)
        for topic_filter in interest.filters:
            check_topic_filter(topic_filter)
    except (ValueError, RecursionError):  # errors of msgspec and `TopicError` are ValueErrors
        return None
    return interest


def decode_summary(payload: bytes) -> SiteSummary | None:
    """Decode a site summary; return None if the payload is invalid."""
    try:
        return _summary(payload)
    except (ValueError, RecursionError):
        return None


_CLOCK: Final = re.compile(rb'{"clock_":(\d{1,19})(?:}|,(?="))')


def mark_clock(payload: bytes, clock: int) -> bytes:
    """Embed a retained value's clock in its JSON for the backbone. Other payloads are returned unchanged."""
    if payload and not payload.startswith(b'{"'):
        return payload
    return b'{"clock_":%d' % clock + (b"," + payload[1:] if payload else b"}")


def read_clock(payload: bytes) -> tuple[bytes, int]:
    """Undo `mark_clock`: return the original payload and its clock, which is 0 if there is none."""
    match = _CLOCK.match(payload)
    if match is None:
        return payload, 0
    rest = payload[match.end() :]
    return b"{" + rest if rest else b"", int(match[1])


def summary_topic(site: str) -> str:
    """Return the topic of a site's summary."""
    return _below(site, "summary")


def wanted_by_topic(site: str, subscriber: str, gateway: str) -> str:
    """Return the topic on which a gateway of the site `subscriber` publishes its interest in `site`."""
    return _below(site, "wanted-by", subscriber, gateway)


def remote_site_of(topic_filter: str, own: str) -> str | None:
    """Return the remote site that a filter names, `+` for ALL_SUMMARIES, or None if it names none.

    Any other filter with a wildcard at the site level refers to the local site only.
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
                f"{level!r} is not a valid id in a topic; use 1 to 32 characters of a-z, 0-9 and -"
            )
    return PREFIX + "/".join((site, *levels))

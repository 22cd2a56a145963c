"""The data model of `flockmq status --watch`, built from a device's report and world. `--json` prints it as is."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.commands.status.watch.topic_rates import TopicRow  # noqa: TC001 - msgspec reads the annotations
from flockmq.features.history.fleet_statistics import Pair, pair_of, pairs_up, second_of
from flockmq_agent.contract.payloads.problem import Problem  # noqa: TC001 - msgspec reads the annotations
from flockmq_agent.core.problems.report_problems import report_problems

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.cli.commands.status.world_fields import DeviceView, LinkView, WorldView
    from flockmq_agent.core.reports.fields import DeviceReport

BROKEN_MS: Final = 30_000
"""How long a link is shown as down while both its devices are up. The limit exists because they may no longer need it.
"""
DECISION_MS_MAX: Final = 10_000
"""Inference results of this age or older are not used for a device's latency."""


class DeviceRow(msgspec.Struct, frozen=True):
    """A row of the devices table."""

    name: str
    state: str
    """`up`, `lost` (does not answer), `stopped`, or `unheard` (was up before the connected device started)."""
    cpu_percent: float | None = None
    """CPU usage, in percent of one core. This and the following numbers are null if unknown, or if the device is not
    up."""
    memory_mb: float | None = None
    decision_ms: float | None = None
    """Latency from a reading to the inference result."""
    models: dict[str, str] = {}
    """The running version of each model."""
    runtime: str = ""
    """The device's inference runtime."""
    release: str = ""


class LinkRow(msgspec.Struct, frozen=True):
    """A row of the links table."""

    devices: Pair
    state: str
    """`up`, `down`, or `unknown` if neither device answers."""
    round_trip_ms: float | None = None
    queued: int | None = None
    """Number of queued bundles. This field and `dropped` are null unless the link is the connected device's."""
    dropped: int | None = None


class Latency(msgspec.Struct, frozen=True):
    """Latencies of the last second, in milliseconds; null if there were none."""

    decision_p50: float | None = None
    decision_p99: float | None = None
    round_trip_p50: float | None = None
    round_trip_max: float | None = None


class FleetOverview(msgspec.Struct, frozen=True):
    """An overview of the fleet at one moment, as one device sees it."""

    device: str
    site: str | None
    """The device's site; null for a broker without an agent, which knows no devices."""
    uptime_s: float
    messages_per_s: int
    """Rate of messages delivered to this device."""
    latency_ms: Latency
    devices: tuple[DeviceRow, ...]
    links: tuple[LinkRow, ...]
    topics: tuple[TopicRow, ...]
    """The busiest topics."""
    topics_problem: str = ""
    """Why topics are not counted; empty if they are."""
    problems: tuple[Problem, ...] = ()
    """The current problems, the worst first."""


def build_overview(
    report: DeviceReport,
    world: WorldView | None,
    topics: tuple[TopicRow, ...],
    *,
    messages_per_s: int = 0,
    elapsed_ms: float = 1_000,
    topics_problem: str = "",
) -> FleetOverview:
    """Build the overview of the fleet.

    Args:
        report: The device's report.
        world: The device's world; None if it publishes none, like a plain broker.
        topics: The busiest topics.
        messages_per_s: Rate of messages delivered to the device.
        elapsed_ms: Time since the last overview. Latencies are computed over this interval.
        topics_problem: Why topics are not counted.
    """
    devices = {} if world is None else world.devices
    decisions_ms = (
        inference.latency_ms
        for device in devices.values()
        for inference in device.inferences.values()
        if inference.age_ms < elapsed_ms
    )
    rtts_ms = (link.rtt_ms for link in report.links if link.established)
    _, *latencies = second_of(0, decisions_ms, rtts_ms)
    peers = {name: DeviceRow(name, "up" if up else "lost") for name, up in report.peers.items()}
    rows = peers | {name: _device_row(name, device) for name, device in devices.items()}
    return FleetOverview(
        report.device,
        report.site,
        report.uptime_s,
        messages_per_s,
        Latency(*latencies),
        tuple(rows[name] for name in sorted(rows)),
        _link_rows(report, devices),
        topics,
        topics_problem,
        report_problems(report),
    )


def _device_row(name: str, device: DeviceView) -> DeviceRow:
    state = device.state or ("up" if device.alive else "lost")
    if state != "up":
        return DeviceRow(name, state)
    resources = device.resources
    decisions_ms = [
        inference.latency_ms
        for inference in device.inferences.values()
        if inference.age_ms < DECISION_MS_MAX
    ]
    return DeviceRow(
        name,
        state,
        _rounded(resources.cpu_percent),
        _rounded(resources.rss_mb),
        _rounded(max(decisions_ms, default=None)),
        {model: status.running for model, status in device.models.items() if status.running},
        resources.runtime,
        resources.release,
    )


def _rounded(value: float | None) -> float | None:
    return None if value is None else round(value, 1)


def _link_rows(report: DeviceReport, devices: Mapping[str, DeviceView]) -> tuple[LinkRow, ...]:
    """Return all links. The device's own links come from its report, which is more recent than the world."""
    ends: list[tuple[str, str, LinkView]] = [
        (name, neighbour, link)
        for name, device in devices.items()
        for neighbour, link in device.links.items()
    ]
    up = pairs_up((name, neighbour, link.state == "up") for name, neighbour, link in ends)
    rtts_ms: dict[Pair, float] = {}
    ages_ms: dict[Pair, float] = {}
    for name, neighbour, link in ends:
        pair = pair_of(name, neighbour)
        ages_ms[pair] = min(link.age_ms, ages_ms.get(pair, math.inf))
        if link.rtt_ms is not None:
            rtts_ms[pair] = link.rtt_ms
    rows: dict[Pair, LinkRow] = {}
    for pair, is_up in up.items():
        silent = sum(name not in devices or not devices[name].alive for name in pair)
        if silent == len(pair) and is_up:
            rows[pair] = LinkRow(pair, "unknown")
        elif is_up and not silent and report.device not in pair:
            rows[pair] = LinkRow(pair, "up", rtts_ms.get(pair))
        elif silent or ages_ms[pair] < BROKEN_MS:
            rows[pair] = LinkRow(pair, "down")
    for own in report.links:
        if own.established:
            pair = pair_of(report.device, own.name)
            rows[pair] = LinkRow(pair, "up", own.rtt_ms, own.queued_bundles, own.dropped)
    return tuple(rows[pair] for pair in sorted(rows))

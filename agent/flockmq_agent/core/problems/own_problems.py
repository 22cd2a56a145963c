"""Finds a device's own problems in its report, to which each part adds its state.

This module defines what is a problem, and the advice for each. It is stateless, so `flockmq status` can also apply it
to the report of a broker without an agent.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.payloads.problem import BAD, FAILING, NOTE
from flockmq_agent.contract.text.names import UNNAMED
from flockmq_agent.core.interfaces.sensor import BLIND, IMPAIRED, WORKING_STATES
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.problems.outdated import outdated
from flockmq_broker.api.node import CursorKind, LossCause
from flockmq_broker.api.security import (
    NOT_ADMITTED_HINT,
    OF_OTHER_FLEET,
    UNFINISHED_HANDSHAKES,
    WITHOUT_CERTIFICATE,
)

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from flockmq_agent.core.reports.fields import DeviceReport, SensorState

NO_RESULT_S: Final = 20.0
"""Time for which a model may wait for an input, or give no result: enough for others to start. An estimate."""
REQUIRED_S: Final = 5.0
"""The same for a required source. It is shorter, since a rover stands meanwhile. An estimate."""
ALONE_S: Final = 10.0
"""How long a missing connection is tolerated. The estimate is longer than a neighbour's restart, and shorter than the
30 s after which Docker gives up by default."""
DETOUR_S: Final = 60.0
"""How long a neighbour may be reachable only through other devices, while both sides redial. An estimate."""
BACKLOG_S: Final = 60.0
"""How long messages may wait for a connected broker that refuses some of them. An estimate, not measured."""
SLOW_MS: Final = 250.0
"""Round-trip time above which a link is slow. Mobile networks need up to 100 ms, and other continents 200 ms."""
SLOW_S: Final = 10.0
"""How long a link must stay slow, because a busy device occasionally answers late. An estimate, not measured."""
LATE_FRACTION: Final = 0.01
"""Fraction of the uptime in which messages may wait on steady links, such as while a link starts or a model is fetched.
The value is an estimate, not measured."""
DISK_FREE_MIN: Final = 0.03
"""Minimum free fraction of the disk. The 5 % that some systems reserve for root are not counted as free."""

IPV6_REMEDY: Final = (
    'on IPv6, every device needs host = "::" in [tls], and seeds in [discovery] instead of mDNS; '
    "see docs/guide/install.md#an-ipv6-network"
)
_LOG: Final = "see the device's log for details"
_FIX_DISK: Final = "free some space or replace the disk; `flockmq doctor` shows the folder"
_STEADY: Final = "raise steady_kbit_s in device.toml"
MIB: Final = 1024 * 1024
_DELETE: Final = "delete unused topics by publishing an empty retained message"

_CHECK_CERTIFICATE: Final = (
    "run `flockmq status` at a neighbour; if it lists this device's certificate as revoked or expired, enrol this "
    "device again"
)


def own_problems(
    report: DeviceReport, states: Mapping[str, str], *, was_linked: bool = False
) -> Iterator[ProblemFinding]:
    """Yield the problems of a device, in no particular order.

    Args:
        report: The device's report.
        states: The state of each known device, from `Snapshot.states`.
        was_linked: Whether the device has had a link since its start, to a neighbour that has not been retired.
    """
    for task, error in report.defects.items():
        yield ProblemFinding(
            "defect", f"a task has failed because of a bug: {task}", error,
            "restart the device, and report the traceback in its log", about=task,
        )  # fmt: skip
    yield from _disk(report)
    yield from _links(report, states, was_linked=was_linked)
    yield from _identity(report)
    yield from _servers(report)
    for name, sensor in _sensors(report):
        yield from _sensor(name, sensor)
    for reading, silence in report.silent_readings.items():
        yield ProblemFinding(
            "reading", f"{reading} is silent", f"it usually arrives every {silence.usual_s:.0f} s",
            "check the power and network of the board or program that sends it",
            about=reading, for_s=silence.for_s,
        )  # fmt: skip
    yield from _models(report)
    for name, rule in report.rules.items():
        if rule.problem:
            yield ProblemFinding(
                "rule", f"rule {name} may not work", rule.problem,
                "correct the rule in device.toml, or the reading that it watches", NOTE, about=name, after_s=30.0,
            )  # fmt: skip
    yield from _sessions(report)
    yield from full_tables(report)
    yield from _events(report)


def _sessions(report: DeviceReport) -> Iterator[ProblemFinding]:
    sessions = report.delivery_log.movable
    if sessions.unmerged:
        yield ProblemFinding(
            "sessions_unmerged", "clients may be missing messages that are queued on another device",
            ", ".join(sessions.unmerged),
            "bring that device back; the clients then get these messages", NOTE, after_s=ALONE_S,
        )  # fmt: skip
    if sessions.duplicates:
        yield ProblemFinding(
            "sessions_duplicate", "two clients use the same client id", ", ".join(sessions.duplicates),
            "give each its own client id; a clean start with the old id ends both sessions", NOTE,
        )  # fmt: skip


def _disk(report: DeviceReport) -> Iterator[ProblemFinding]:
    if report.store_problem:
        yield ProblemFinding(
            "storage", "nothing can be stored, so messages of QoS 1 and 2 are not acknowledged",
            report.store_problem,
            _FIX_DISK, FAILING,
        )  # fmt: skip
    elif report.disk_free is not None and report.disk_free < DISK_FREE_MIN:
        yield ProblemFinding(
            "storage", "the disk is nearly full", f"{report.disk_free:.1%} of it is free",
            "free some space before messages can no longer be stored", NOTE,
        )  # fmt: skip
    if report.damaged_files:
        yield ProblemFinding(
            "damage", "damaged state files were set aside", ", ".join(report.damaged_files),
            "the log says what was lost; delete the files if nobody needs them", NOTE,
        )  # fmt: skip
    if report.history is not None and report.history.problem:
        yield ProblemFinding(
            "history", "the history cannot be written", report.history.problem,
            "free some space; values that cannot be written within an hour are lost",
        )  # fmt: skip


def _links(
    report: DeviceReport, states: Mapping[str, str], *, was_linked: bool
) -> Iterator[ProblemFinding]:
    if report.name_problem:
        why, _, do = report.name_problem.partition("; ")
        yield ProblemFinding("name", "two devices have the same name", why, do)
    linked = {link.name for link in report.links if link.established}
    if not linked:
        yield from _alone(report, was_linked=was_linked)
    for name in report.black_holes:
        yield ProblemFinding(
            "link", f"the path to {name} drops large packets", "small packets pass, but a large message stops the link",
            "lower the MTU of both devices to that of the path, or let its VPN or router clamp the TCP MSS",
            about=f"{name}/mtu",
        )  # fmt: skip
    for name, release in report.outdated_neighbours.items():
        yield outdated(name, release)
    for name, failure in report.dial_failures.items():
        if name not in linked and name not in report.outdated_neighbours:
            reason, refusal = (
                report.closed_links.get(name, failure),
                _refusal(report, name, failure),
            )
            yield from refusal or _unreachable(name, reason, states.get(name))
    for link in report.links:
        if link.established and link.rtt_ms is not None and link.rtt_ms > SLOW_MS:
            yield ProblemFinding(
                "link", f"the link to {link.name} is slow", f"a round trip takes {link.rtt_ms:.0f} ms",
                "check the network between the two, such as Wi-Fi reception", NOTE,
                about=link.name, after_s=SLOW_S,
            )  # fmt: skip
    for hub in report.hubs:
        if not hub.connected:
            yield ProblemFinding(
                "hub", f"the hub {hub.name} is not connected", hub.last_failure,
                "check that its broker is running, and check its address under [[hub]]",
                about=hub.name, for_s=hub.silent_s, after_s=ALONE_S,
            )  # fmt: skip
    for bridge in report.bridges:
        if bridge.state not in {"active", "standby"}:
            yield ProblemFinding(
                "bridge", f"the bridge {bridge.name} is {bridge.state}", bridge.last_failure,
                f"check that the broker on {bridge.address} is running, and check its configuration in device.toml",
                about=bridge.name, for_s=bridge.silent_s, after_s=ALONE_S,
            )  # fmt: skip
        elif bridge.counters.get("in_gaps", 0) > bridge.counters.get("in_gaps_ended", 0):
            yield ProblemFinding(
                "bridge_gap", f"messages from the bridge {bridge.name} may be lost", bridge.last_failure,
                "start the gateway that was active earlier, before the broker ends its session", NOTE,
                about=bridge.name, after_s=ALONE_S,
            )  # fmt: skip
        elif bridge.counters.get("in_filters_refused"):
            yield ProblemFinding(
                "bridge", f"the bridge {bridge.name} is missing a subscription", bridge.last_failure,
                f"allow the filter at the broker on {bridge.address}, or remove it from `in`",
                about=bridge.name,
            )  # fmt: skip
        elif bridge.waiting and bridge.last_failure:
            yield ProblemFinding(
                "bridge_backlog", f"messages are waiting for the bridge {bridge.name}", bridge.last_failure,
                f"check the limits and access rules of the broker on {bridge.address}", NOTE,
                about=bridge.name, after_s=BACKLOG_S,
            )  # fmt: skip
    if report.counters.get("steady_late_s", 0) > LATE_FRACTION * report.uptime_s:
        late_s = report.counters["steady_late_s"]
        yield ProblemFinding(
            "steady", "links that are padded to a steady rate are too slow",
            f"messages had to wait during {late_s} of {report.uptime_s:.0f} s", _STEADY, NOTE,
        )  # fmt: skip


def _alone(report: DeviceReport, *, was_linked: bool) -> Iterator[ProblemFinding]:
    """Yield the problem, if any, of a device without a link. It may be the first of its fleet."""
    discovery = report.discovery
    do = "check this device's network, and whether the other devices are running"
    if any(NOT_ADMITTED_HINT in why for why in report.dial_failures.values()):
        do = _CHECK_CERTIFICATE
    if was_linked or report.known or report.hubs or discovery.seeds or report.dial_failures:
        yield ProblemFinding(
            "alone", "no link to any other device",
            "; ".join(f"{name}: {why}" for name, why in report.dial_failures.items()),
            f"{do}; {IPV6_REMEDY}" if discovery.is_alone_on_ipv6 else do, FAILING, after_s=ALONE_S,
        )  # fmt: skip
    elif discovery.of_other_fleet:
        yield ProblemFinding(
            "alone", "no other device of this fleet has been found",
            f"{discovery.of_other_fleet} has the same site name, but belongs to another fleet",
            "start this fleet's other devices; to work together, two devices need identities from one authority",
            NOTE, after_s=ALONE_S,
        )  # fmt: skip
    elif discovery.is_alone_on_ipv6:
        yield ProblemFinding(
            "alone", "no other device can be found", "this machine has only IPv6, and mDNS needs IPv4",
            IPV6_REMEDY, NOTE, after_s=ALONE_S,
        )  # fmt: skip


def _refusal(report: DeviceReport, name: str, reason: str) -> list[ProblemFinding]:
    """Return the problem, if any, of a link that fails because of a certificate. Starting the device is no remedy."""
    if report.identity is not None and name in report.identity.revoked_devices:
        do = "remove it from the neighbours in device.toml, or enrol its replacement"
        what, level = f"no link to {name}, which is revoked", NOTE
    elif NOT_ADMITTED_HINT in reason:
        what, do, level = f"{name} refuses this device", _CHECK_CERTIFICATE, BAD
    elif reason in OF_OTHER_FLEET:
        do = (
            "correct its address in device.toml, or give both devices identities from one authority"
        )
        what, level = f"no link to {name}, since another fleet's device answers there", BAD
    else:
        return []
    return [ProblemFinding("link", what, reason, do, level, about=name, after_s=ALONE_S)]


def _unreachable(name: str, reason: str, state: str | None) -> Iterator[ProblemFinding]:
    """Yield the problem, if any, for a device to which no link can be opened."""
    if state == "up":
        yield ProblemFinding(
            "link", f"no direct link to {name}, so messages take a detour", reason,
            "check its address and port, and firewalls between the two", NOTE, about=name, after_s=DETOUR_S,
        )  # fmt: skip
    elif state != "stopped":
        what = "has not been heard from yet" if state is None else "is lost"
        yield ProblemFinding(
            "device", what, reason, "start it, or correct its address in device.toml",
            device=name, after_s=ALONE_S,
        )  # fmt: skip


def _identity(report: DeviceReport) -> Iterator[ProblemFinding]:
    if report.users_problem:
        yield ProblemFinding(
            "users", "changes to the users file are not applied", report.users_problem,
            "correct the file, or write it again with `flockmq user add`",
        )  # fmt: skip
    identity = report.identity
    if identity is None:
        return
    for notice in identity.expiring:
        what, _, do = notice.partition(": ")
        about = what.partition(" expire")[0]
        yield ProblemFinding("certificate", what, do=do, level=NOTE, about=about)
    if identity.standing == "revoked" or (
        identity.standing not in {"", "good"} and not identity.expiring
    ):
        yield ProblemFinding(
            "certificate", f"this device's certificate is {identity.standing}", "other devices may refuse it",
            "enrol the device again with `flockmq fleet enroll`",
        )  # fmt: skip


def _servers(report: DeviceReport) -> Iterator[ProblemFinding]:
    if report.http is not None and report.http.problem:
        yield ProblemFinding(
            "http", "the dashboard and metrics cannot be reached", report.http.problem,
            "set another port under [http], or stop the program that uses the port", NOTE,
        )  # fmt: skip


def _sensors(report: DeviceReport) -> Iterator[tuple[str, SensorState]]:
    if report.sensor is not None:
        yield UNNAMED, report.sensor
    yield from report.sensors.items()


def _sensor(name: str, sensor: SensorState) -> Iterator[ProblemFinding]:
    if sensor.state == IMPAIRED:
        return
    if sensor.state == BLIND:
        yield ProblemFinding(
            "sensor", f"{name} has failed: all its detections are refused", sensor.last_problem,
            "correct what it reports, or [floor] in device.toml", about=name,
        )  # fmt: skip
    elif sensor.state not in {"", *WORKING_STATES}:
        yield ProblemFinding(
            "sensor", f"{name} is silent", sensor.last_problem or f"it is {sensor.state}",
            f"check its power, cable and address; {_LOG}", about=name, for_s=sensor.quiet_s or 0,
        )  # fmt: skip
    elif sensor.state != "delivering" and sensor.quiet_s:
        yield ProblemFinding(
            "sensor", f"{name} has been silent since the start", sensor.last_problem or f"it is {sensor.state}",
            "check that it is running, and check its configuration in device.toml", about=name, for_s=sensor.quiet_s,
        )  # fmt: skip


def _models(report: DeviceReport) -> Iterator[ProblemFinding]:
    if report.follows and report.follows not in report.models:
        yield ProblemFinding(
            "model", f"model {report.follows}: no version is published", "",
            "publish one with `flockmq swarm publish`; without a swarm folder, use `flockmq model pack` and then "
            "`flockmq model publish`", NOTE,
            about=report.follows, after_s=ALONE_S,
        )  # fmt: skip
    elif report.worker.lacks_required:
        yield ProblemFinding(
            "model", f"model {report.follows} gives no results", report.worker.problem,
            "check that sensor; results resume automatically", about="results", after_s=REQUIRED_S,
        )  # fmt: skip
    elif report.worker.problem:
        # Without readings, their sensor may just not have started yet.
        level = BAD if report.worker.unanswered > 1 or report.worker.is_misconfigured else NOTE
        yield ProblemFinding(
            "model", f"model {report.follows} gives no results", report.worker.problem,
            "correct [model] in device.toml, or the readings that the model needs", level,
            about="results", after_s=0.0 if report.worker.is_misconfigured else NO_RESULT_S,
        )  # fmt: skip
    if report.worker.ended:
        yield ProblemFinding(
            "model", "inference has stopped because of a bug", report.worker.ended,
            "report the traceback in its log; restart the device if the problem persists", about="worker",
        )  # fmt: skip
    if report.hourly is not None and report.hourly.problem:
        yield ProblemFinding(
            "hourly", "no hourly counts are published", report.hourly.problem,
            "correct [[hourly]] in device.toml", NOTE,
        )  # fmt: skip
    for name, problem in report.hourly.values.items() if report.hourly is not None else ():
        if problem:
            do = "correct its entry under [[hourly]] in device.toml"
            yield ProblemFinding(
                "hourly", f"{name} is not counted", problem, do, NOTE, about=name, after_s=60.0
            )


def full_tables(report: DeviceReport) -> Iterator[ProblemFinding]:
    """Yield a problem for each table that is full or has dropped entries."""
    for table, crowd in report.crowds.items():
        if crowd:
            yield ProblemFinding(
                "table", f"the table of {table} is full", crowd,
                "make the publisher use fewer names; unused entries are evicted", NOTE, about=table,
            )  # fmt: skip
    if report.history is not None and report.history.left_out:
        yield ProblemFinding(
            "table", f"the history is full, so {report.history.left_out} values are not recorded",
            report.history.crowd, "publish fewer distinct values; a value is evicted after a day of silence",
            NOTE, about="history",
        )  # fmt: skip
    for what, count in report.left_out.items():
        yield ProblemFinding(
            "table", f"{what} takes too much memory", f"its {count} oldest values were dropped",
            "make that device publish on fewer topics, or smaller payloads", NOTE, about=what, times=count,
        )  # fmt: skip
    yield from _retained(report)


def _retained(report: DeviceReport) -> Iterator[ProblemFinding]:
    retained = report.retained
    for name, quota in retained.shares.items():
        if quota.full:
            used = (
                f"{quota.topics:,} of {quota.topics_max:,} topics, {quota.size_bytes / MIB:.1f} of "
                f"{quota.bytes_max / MIB:.0f} MiB in the whole fleet"
            )
            crowd = f"; {retained.crowd}" if retained.crowd and name == "programs" else ""
            do = (
                "remove records, give them a ttl_s, or clear a table"
                if name == "tables"
                else _DELETE
            )
            yield ProblemFinding(
                "table", f"the quota for retained values of {name} is nearly full", used + crowd, do, NOTE,
                about=f"retained {name}",
            )  # fmt: skip
    if retained.not_retained:
        yield ProblemFinding(
            "not_retained", "no room to retain values, so only current subscribers received them",
            f"{retained.not_retained} in all, most recently: {retained.last_not_retained}", _DELETE, BAD,
            times=retained.not_retained,
        )  # fmt: skip
    if retained.gave_way:
        yield ProblemFinding(
            "gave_way", "retained values were deleted",
            f"{retained.gave_way} were deleted, since two parts of the fleet reconnected and together exceeded the "
            "limit",
            _DELETE, BAD, times=retained.gave_way,
        )  # fmt: skip


_EVENTS: Final = (
    ("lost_for_good", "last_loss", "messages lost permanently",
     "keep more devices running, or restore interrupted links sooner"),
    ("clients_forbidden", "last_forbidden", "a client has published to a topic that it may not write",
     "make the client use topics of its own, or give it another role"),
    ("clients_unfit", "last_unfit", "messages dropped because they are too long or invalid",
     "shorten or correct the payload or topic"),
    ("clients_dropped_offline", "last_dropped", "messages dropped for disconnected clients",
     "connect the client more often, or let its session expire"),
    ("clients_connections_refused", "last_client_refused", "too many MQTT clients",
     "connect some of them to another device"),
    ("clients_slow_consumers", "last_slow_client", "MQTT clients disconnected as too slow",
     "make them read faster, or subscribe to fewer topics"),
    ("clients_shared_ids", "last_shared_id", "clients with the same client id disconnect each other",
     "give each its own client id"),
    ("clients_logins_refused", "last_login_refused", "logins refused",
     "correct the client's name or password; `flockmq user add` sets a new one"),
    ("messages_stranded", "",
    "messages published after this device's disk was replaced or restored may not have reached some devices",
     "publish them again; set the clock before you start a device with a new or restored disk"),
    ("steady_exceeded", "", "messages too long for steady links were visible to eavesdroppers", _STEADY),
    ("streams_refused", "", "messages of new devices refused: too many names are active at once",
     "make programs reuse their device names; a name is freed after ten minutes of silence"),
)  # fmt: skip
"""For each kind of event: its counter in the report, the field that describes the last one, the text, and advice."""

_LOSS_ADVICE: Final[dict[str, str]] = {
    LossCause.NOT_STORED: _FIX_DISK,
    LossCause.DAMAGED: "replace the disk if this happens again",
    LossCause.NO_RIGHTS: "no action is needed if the rights were withdrawn on purpose",
    LossCause.CLOCK_AHEAD: "set the machine's real-time clock, or start flockmq only after the time is synchronised",
    LossCause.REFUSED: "check the access rules and limits of the bridge's broker",
    LossCause.WOULD_RETURN: "use a broker with MQTT 5, or different topics for `in` and `out`",
    LossCause.SOURCE_LACKS: "raise the sensor's `keep`, or log_mb in [store] of its device",
    LossCause.SOURCE_AWAY: "bring the sensor's device back sooner, or raise the bridge's `keep`",
}
"""Advice by cause, for message losses that are not the fault of the waiting client or bridge."""


def _loss_advice(report: DeviceReport, name: str, usual: str) -> str:
    """Return the advice for the last message loss of a client or bridge."""
    cause = next((loss.cause for loss in report.delivery_log.lost if loss.name == name), "")
    return _LOSS_ADVICE.get(cause, usual)


def _events(report: DeviceReport) -> Iterator[ProblemFinding]:
    """Yield a finding for each kind of event that has occurred at least once."""
    for origin, missed in report.missing.items():
        yield ProblemFinding(
            "missing", f"messages of {origin} are missing",
            f"{missed.describe_count()} that no reachable device has; {missed.describe_subscribers()}",
            "start the devices that are off; the messages will still arrive if one of them has them", NOTE,
            about=origin, times=missed.messages,
        )  # fmt: skip
    for counter, field, what, do in _EVENTS:
        last = getattr(report, field) if field else ""
        count = report.counters.get(counter, 0)
        if count or last:
            why = _format_event(count, last)
            if counter == "lost_for_good" and (lost := report.lost) is not None:
                why = f"{lost.describe_count()} in all, most recently: {last}; {lost.describe_subscribers()}"
            advice = _loss_advice(report, last, do) if field == "last_dropped" else do
            yield ProblemFinding(counter, what, why, advice, NOTE, times=max(count, 1))
    if losses := [loss for loss in report.delivery_log.lost if loss.kind == CursorKind.BRIDGE]:
        loss = losses[0]
        yield ProblemFinding(
            "bridge_lost", "messages dropped from a bridge's backlog",
            f"{loss.messages} for {loss.name}, as {loss.cause}",
            _loss_advice(report, loss.name, "raise the bridge's `keep`, or log_mb in [store]"), NOTE,
            times=sum(loss.messages for loss in losses),
        )  # fmt: skip
    for bridge in report.bridges:
        if gaps := bridge.counters.get("in_gaps_lost", 0):
            yield ProblemFinding(
                "bridge_gap_lost", f"messages from the bridge {bridge.name} may be lost permanently",
                "its broker has ended this gateway's session, which held the only copy of the messages published "
                "while another gateway took over",
                "let the broker keep sessions for longer, and across its restarts", NOTE,
                about=bridge.name, times=gaps,
            )  # fmt: skip
    refusals = (
        ("refused_tags", "messages refused, as their authentication failed", report.refused_tags, ""),
        ("refused_messages", "messages refused, as their origin may not write to the topic",
         report.refused_messages, report.last_refused_message),
        ("invalid", "invalid messages received", report.invalid, report.last_invalid),
    )  # fmt: skip
    for kind, what, counted, last in refusals:
        if counted:
            do = "find the device or program that sends them, and correct or update it"
            yield ProblemFinding(
                kind, what, _format_counts(counted, last), do, NOTE, times=sum(counted.values())
            )
    if report.identity is not None:
        yield from _refused_connections(report.identity.refused, report.identity.last_refused)


def _refused_connections(refused: Mapping[str, int], last_refused: str) -> Iterator[ProblemFinding]:
    """Yield notes about refused certificates, other fleets, and clients that came without a certificate."""
    missing = {why: times for why, times in refused.items() if why.startswith(WITHOUT_CERTIFICATE)}
    foreign = {why: times for why, times in refused.items() if why in OF_OTHER_FLEET}
    explained = {*missing, *foreign, *UNFINISHED_HANDSHAKES}
    invalid = {why: times for why, times in refused.items() if why not in explained}
    for kind, what, counted, do in (
        ("refused_certificates", "certificates refused", invalid, "enrol that device again, or remove it"),
        (
            "other_fleet", "connections with another fleet refused", foreign,
            "this is harmless if two fleets share a network; your own clients need an identity of this fleet",
        ),
        (
            "missing_certificates", "clients connected without TLS or a certificate", missing,
            "give such a client --cafile, --cert and --key from an identity folder; a browser needs https://",
        ),
    ):  # fmt: skip
        if counted:
            last = last_refused if any(why in last_refused for why in counted) else ""
            times = sum(counted.values())
            yield ProblemFinding(kind, what, _format_counts(counted, last), do, NOTE, times=times)


def _format_event(count: int, last: str) -> str:
    if count and last:
        return f"{count} in all, most recently: {last}"
    return last or f"{count} in all"


def _format_counts(counted: Mapping[str, int], last: str) -> str:
    text = ", ".join(f"{name} ({number})" for name, number in counted.items())
    return f"{text}, most recently: {last}" if last else text

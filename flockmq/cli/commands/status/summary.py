"""Renders the output of `flockmq status`: overall health, then a device's links, peers, sensors and models."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from rich.table import Table
from rich.text import Text

from flockmq.cli.commands.status.backlogs import render_backlogs
from flockmq.cli.output.problem_text import health_verdict, in_full
from flockmq.cli.output.tables import escaped
from flockmq.cli.output.text import count_of, duration, hour_text, time_text
from flockmq_agent.contract.catch_up import ALONE, CATCHING_UP, CAUGHT_UP
from flockmq_agent.contract.text.model_states import state_phrase
from flockmq_agent.core.problems.report_problems import report_problems

if TYPE_CHECKING:
    from rich.console import Console

    from flockmq_agent.core.reports.fields import (
        BridgeStatus,
        ContentState,
        DeviceReport,
        HistoryStatus,
        HourlyStatus,
        HttpStatus,
        HubStatus,
        IdentityState,
        OffloadingStatus,
        SensorState,
        WorkerStatus,
    )

SOURCES: Final = {"configured": "configuration", "seed": "a seed", "mdns": "mDNS"}
"""Display text for each source from which a device can discover another."""
CATCH_UP_TEXTS: Final = {
    CATCHING_UP: "[yellow]catching up[/yellow]",
    CAUGHT_UP: "caught up with a neighbour",
    ALONE: "no neighbour is reachable, so operations act on what this device has seen",
}
ROUTINE: Final = frozenset({
    "announced", "commits", "digests_resynced", "duplicates", "grafts", "incarnation_raised", "log_bundles",
    "log_bytes", "optimised", "prunes", "rebuilt", "reconciled", "reconciliations", "restamped", "resumed",
    "retained_too_old", "store_written_bytes", "superseded", "syncs", "tags_waiting", "unicast_acked",
    "unicast_duplicates", "unicast_relayed", "unicast_sent", "values_requested", "values_sent", "wants",
})  # fmt: skip
"""Counters of the mesh's normal operation. They appear only in `--json` and in the metrics."""
DISK_RATE_AFTER_S: Final = 120
"""The uptime from which the daily writes are shown. Before that, those of the start would dominate."""
DROPPED: Final = {
    "delayed": "too old when they arrived",
    "invalid": "invalid",
    "no_version": "while no version ran",
    "sensor_overflow": "dropped by their sensor",
    "window_emptied": "in windows that were emptied",
}
"""The words for each cause for which a model's readings are dropped."""


def render_problems(report: DeviceReport, console: Console) -> None:
    """Print the device's name, whether everything is fine, and each problem with its cause and remedy."""
    problems = report_problems(report)
    verdict = health_verdict(problems)
    if not problems and (fallen := sum(bool(command.why) for command in report.commands)):
        # A fallback becomes a problem only after some seconds.
        verdict = Text(
            f"{count_of(fallen, 'command')} with {'its' if fallen == 1 else 'their'} fallback",
            "bold yellow",
        )
    console.print(f"{escaped(report.device)} reports:", verdict)
    for problem in problems:
        console.print(in_full(problem))


def _render_commands(report: DeviceReport, console: Console) -> None:
    for command in report.commands:
        why = f", [yellow]the fallback: {escaped(command.why)}[/yellow]" if command.why else ""
        if command.age_ms is not None:
            why += (
                f"; its age is {command.age_ms} ms"
                if why
                else f", based on {escaped(command.oldest)} from {command.age_ms} ms ago"
            )
        before = f" ({count_of(command.fallbacks, 'fallback')} so far)" if command.fallbacks else ""
        console.print(f"command {escaped(command.topic)}: {command.value:g}{why}{before}")


def render(report: DeviceReport, console: Console) -> None:
    """Print a report as text and tables."""
    render_problems(report, console)
    _render_commands(report, console)
    kind = ", only a broker" if report.site is None else f" of site {escaped(report.site)}"
    console.print(f"[bold]{escaped(report.device)}[/bold]{kind}, up {duration(report.uptime_s)}")
    if (in_use := report.time_in_use) is not None:
        console.print(
            f"time in use: {time_text(in_use.at_ms)}, "
            f"{duration(in_use.ahead_of_system_ms / 1000)} ahead of this machine's clock"
        )
    if report.identity is not None:
        _render_identity(report.identity, console)
    else:
        console.print(
            "[yellow]no identity:[/yellow] messages are not authenticated, so anyone who reaches this device's ports, "
            "and any relay, can forge them; `flockmq fleet enroll` gives the device an identity"
        )
    if report.users is not None:
        console.print(f"users with a password: {report.users}")
    if report.links or report.dial_failures or _revoked(report):
        console.print(_link_table(report))
    elif report.site is not None and not (report.known or report.hubs or _discovers(report)):
        console.print(
            "no links: device.toml lists no other device; add "
            + escaped("[[neighbour]] or [discovery]")
        )
    elif report.site is not None:
        console.print("[yellow]no links:[/yellow] nothing reaches other devices now")
    else:
        console.print("no links")
    _render_datagrams(report, console)
    for hub in report.hubs:
        console.print(_hub_line(hub))
    for bridge in report.bridges:
        console.print(_bridge_line(bridge))
    render_backlogs(report.delivery_log, console)
    if report.http is not None:
        console.print(_http_line(report.http))
    if report.history is not None:
        console.print(_history_line(report.history))
    if report.site is not None:
        _render_agent(report, console)
    _render_disk(report, console)
    _render_counters(report, console)
    if report.last_problem:
        ago_s = report.last_problem_ago_s
        ago = "" if ago_s is None else f" ({duration(ago_s)} ago)"
        console.print(f"last link or disk event: {escaped(report.last_problem)}{ago}")


def _render_disk(report: DeviceReport, console: Console) -> None:
    """Print how much the store has written."""
    if (written_bytes := report.counters.get("store_written_bytes")) is None:
        return
    line = f"disk: the store has written {written_bytes / 1e6:,.1f} MB since the start"
    if report.uptime_s >= DISK_RATE_AFTER_S:
        line += f", which is {written_bytes / report.uptime_s * 86_400 / 1e9:,.2f} GB a day"
        line += " without the file system's overhead"
    console.print(line)


def _render_counters(report: DeviceReport, console: Console) -> None:
    """Print the non-zero counters, except the routine ones."""
    counted = [
        f"{escaped(name)} {n}"
        for name, n in sorted(report.counters.items())
        if n and name not in ROUTINE
    ]
    console.print(f"counters: {', '.join(counted) or 'all zero'}")


def _render_identity(identity: IdentityState, console: Console) -> None:
    colour = "yellow" if identity.standing != "good" or identity.expiring else "green"
    console.print(
        f"identity: {escaped(identity.name)} of fleet {escaped(identity.fleet)}, certificate "
        f"[{colour}]{escaped(identity.standing)}, {identity.days_left:.0f} days left[/{colour}]; "
        f"revocation list {identity.revocations} has {count_of(identity.revoked, 'certificate')}"
    )
    if identity.tags is not None:
        tags = identity.tags
        key = (
            f"fleet key {tags.fleet_key}"
            if tags.fleet_key
            else "no fleet key yet, so every message is signed"
        )
        console.print(
            f"tags: {escaped(tags.strength)}, {key}, {count_of(tags.signers, 'other signer')} known"
        )
    if identity.graced:
        console.print(
            f"[yellow]accepted expired certificates in their grace period:[/yellow] {identity.graced}"
        )
    if identity.refused_notices:
        console.print(
            f"[yellow]invalid certificates and revocation lists received:[/yellow] {identity.refused_notices}, "
            f"most recently: {escaped(identity.last_refused_notice)}"
        )


def _link_table(report: DeviceReport) -> Table:
    table = Table(box=None, pad_edge=False)
    for column in ("link", "state", "round trip", "queued", "dropped", "bad frames"):
        table.add_column(column)
    for link in report.links:
        rtt = "-" if link.rtt_ms is None else f"{link.rtt_ms:.2f} ms"
        state = "[green]up[/green]" if link.established else "[yellow]connecting[/yellow]"
        if link.use:
            state += f", {'' if report.topology.wireless else 'its '}{escaped(link.use)}"
        numbers = (link.queued_bundles, link.dropped, link.bad_frames)
        table.add_row(escaped(link.name), state, rtt, *map(str, numbers))
    for name, reason in report.dial_failures.items():
        table.add_row(escaped(name), "[red]down[/red]", escaped(reason))
    for name in _revoked(report):
        if name not in report.dial_failures:
            table.add_row(escaped(name), "revoked")
    return table


def _revoked(report: DeviceReport) -> list[str]:
    """Return the other devices of the site that are revoked."""
    names = report.identity.revoked_devices if report.identity is not None else []
    return [name for name in names if name != report.device]


def _discovers(report: DeviceReport) -> bool:
    return report.discovery.mdns != "off" or bool(report.discovery.seeds)


def _hub_line(hub: HubStatus) -> str:
    parts = [f"hub {escaped(hub.name)}:"]
    if hub.connected:
        peers = ", ".join(escaped(peer) for peer, linked in hub.peers.items() if linked)
        parts.append(f"[green]connected[/green], carries links to {peers or 'no device'}")
    else:
        parts.append(f"[red]disconnected[/red], {escaped(hub.last_failure)}")
    if hub.integrity == "none":
        parts.append("[yellow](integrity: none)[/yellow]")
    return " ".join(parts) + _counters(hub.counters)


def _bridge_line(bridge: BridgeStatus) -> str:
    colour = {"active": "green", "standby": "yellow"}.get(bridge.state, "red")
    text = (
        f"bridge {escaped(bridge.name)} to {escaped(bridge.address)}: "
        f"[{colour}]{escaped(bridge.state)}[/{colour}]"
    )
    if bridge.last_failure:
        text += f", {escaped(bridge.last_failure)}"
    if bridge.waiting:
        text += f", {bridge.waiting} waiting"
    return text + _counters(bridge.counters)


def _http_line(http: HttpStatus) -> str:
    if http.problem:
        return "no HTTP server"
    text = f"HTTP server: {escaped(http.address)}, {count_of(http.connections, 'connection')}"
    return f"{text}; closed or refused{_counters(http.refused)}" if http.refused else text


def _history_line(history: HistoryStatus) -> str:
    return f"history: {count_of(history.values, 'value')}"


def _counters(counters: dict[str, int]) -> str:
    counted = ", ".join(f"{escaped(name)} {count}" for name, count in counters.items())
    return f" ({counted})" if counted else ""


def _render_datagrams(report: DeviceReport, console: Console) -> None:
    by_reason: dict[str, list[str]] = {}
    for name, why in sorted(report.datagrams.origins.items()):
        by_reason.setdefault(why, []).append(name)
    for why, names in sorted(by_reason.items()):
        listed = escaped(", ".join(names))
        console.print(
            f"[yellow]only TCP from {listed}:[/yellow] {escaped(why)}"
            if why
            else f"datagrams from: {listed}"
        )
    if left_out := report.datagrams.left_out:
        console.print(
            f"values of this device that were too large or too frequent for datagrams: {left_out}"
        )
    if report.sampled_topics:
        console.print(
            f"topics received at a reduced rate, because nothing on this device reads them: {report.sampled_topics}"
        )


def _render_neighbourhood(report: DeviceReport, console: Console) -> None:
    topology, discovery = report.topology, report.discovery
    size = f", {topology.near} near and {topology.far} far" if topology.kind == "nearest" else ""
    console.print(f"topology: {escaped(topology.kind)}{size}")
    for source in sorted({peer.source for peer in report.known.values()}):
        names = sorted(
            escaped(name) + ("" if peer.dialled else " (not linked)")
            for name, peer in report.known.items()
            if peer.source == source
        )
        console.print(
            f"devices known from {SOURCES.get(source, escaped(source))}: {', '.join(names)}"
        )
    for seed, result in discovery.seeds.items():
        console.print(f"seed {escaped(seed)}: {escaped(result)}")
    if discovery.mdns != "off":
        console.print(f"mDNS: {escaped(discovery.mdns)}")
    if discovery.mqtt_name:
        console.print(f"name for clients: {escaped(discovery.mqtt_name)}")
    if discovery.malformed or discovery.passed_over or discovery.no_room:
        console.print(
            f"[yellow]announcements:[/yellow] {discovery.malformed} malformed, "
            f"{discovery.passed_over} ignored, {discovery.no_room} dropped as the table was full"
        )
    if discovery.last_malformed:
        console.print(
            f"[yellow]last malformed announcement:[/yellow] {escaped(discovery.last_malformed)}"
        )


def _render_agent(report: DeviceReport, console: Console) -> None:
    _render_neighbourhood(report, console)
    alive = [escaped(name) for name, lives in report.peers.items() if lives]
    console.print(f"other devices up: {', '.join(alive) or 'none'}")
    if report.catch_up in CATCH_UP_TEXTS:
        console.print(f"shared state: {CATCH_UP_TEXTS[report.catch_up]}")
    strangers = [
        link.name for link in report.links if link.established and link.name not in report.peers
    ]
    if strangers:
        console.print(
            f"neighbours that belong to another site or are only brokers: {escaped(', '.join(strangers))}"
        )
    console.print(f"objects known: {report.obstacles}")
    for title, sensor in report.titled_sensors():
        _render_sensor(title, sensor, console)
    _render_overrides(report, console)
    for name, rule in report.rules.items():
        role = "this device acts" if rule.acts else "this device stands by"
        console.print(
            f"rule {escaped(name)}: on for {rule.on} of {count_of(rule.values, 'value')}; {role}"
            + (f"; [yellow]{escaped(rule.problem)}[/yellow]" if rule.problem else "")
        )
    if report.hourly is not None:
        _render_hourly(report.hourly, console)
    _render_models(report, console)
    if report.learning is not None:
        learning = report.learning
        now = f", now {escaped(learning.now)}" if learning.now else ""
        problem = f", [yellow]{escaped(learning.problem)}[/yellow]" if learning.problem else ""
        console.print(f"labels known: {learning.labels}{now}{problem}")
    _render_content(report.content, console)
    if report.runtime:
        console.print(_worker_line(report.runtime, report.worker))
        if report.edge_tpu:
            model = escaped(report.follows or "[model]")
            console.print(f"{model} has no Edge TPU: {escaped(report.edge_tpu)}")
    for accelerator, model in (report.edge_tpus or {}).items():
        console.print(f"Edge TPU {escaped(accelerator)}: runs {escaped(model)}")
    if report.together is not None:
        _render_offloading(report.together, console)
    if (power := report.power) is not None:
        energy = (
            ""
            if power.result_mj is None
            else f", {_significant(power.result_mj)} mJ a result with idle power"
        )
        console.print(
            f"power: {_significant(power.watts)} W{energy}, measured by {escaped(power.sensor)}"
        )


def _significant(value: float) -> str:
    """Return a number with three significant digits, or all digits before the point."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def _render_overrides(report: DeviceReport, console: Console) -> None:
    for name, keys in report.overrides.items():
        saved = f"the setting {name} for {', '.join(keys)}; otherwise " if keys else ""
        subject = name.removeprefix("flockmq-").replace("-", " ", 1)
        console.print(escaped(f"{subject} is configured by: {saved}{report.config_files}"))


def _render_hourly(hourly: HourlyStatus, console: Console) -> None:
    latest = "" if hourly.last_ms is None else f", last published for {hour_text(hourly.last_ms)}"
    for name, problem in hourly.values.items():
        state = f"[yellow]{escaped(problem)}[/yellow]" if problem else f"counting{latest}"
        console.print(f"hourly {escaped(name)}: {state}")


def _render_models(report: DeviceReport, console: Console) -> None:
    for name, model in report.models.items():
        version, state = escaped(model.version or "none"), escaped(model.state)
        if model.about not in {None, model.version}:
            state = f"and version {escaped(model.about or '')} {state_phrase(state)}"
        reason = f", {escaped(model.reason)}" if model.reason else ""
        if model.processor:
            version += f" on the {escaped(model.processor)}"
        console.print(f"model {escaped(name)}: version {version}, {state}{reason}")
        if model.errors:
            errors = [
                f"{error:g} by version {escaped(model_version)}"
                for model_version, error in model.errors.items()
            ]
            console.print(f"mean error of its forecasts: {', '.join(errors)}")
        if model.refused:
            console.print(
                f"[yellow]rejected versions of {escaped(name)}:[/yellow]{_counters(model.refused)}, "
                f"most recently: {escaped(model.last_refused)}"
            )


def _render_content(content: ContentState, console: Console) -> None:
    """Print the downloads of model files, and the results of deltas."""
    for sha256, download in content.fetching.items():
        peers = ", ".join(map(escaped, download.peers)) or "no neighbour yet"
        console.print(
            f"downloading {escaped(sha256[:12])}: {download.chunks_there} of {download.chunks} chunks, from {peers}"
        )
    deltas = content.deltas
    if deltas.applied:
        console.print(f"deltas: {deltas.applied} applied, {deltas.saved_bytes:,} bytes saved")
    if deltas.failed:
        last = f", most recently: {escaped(deltas.last_failure)}" if deltas.last_failure else ""
        console.print(
            f"[yellow]deltas that failed, so the full file is used:[/yellow]{_counters(deltas.failed)}{last}"
        )


def _render_sensor(title: str, sensor: SensorState, console: Console) -> None:
    colour = "green" if sensor.state == "delivering" else "yellow"
    state = "silent" if sensor.state == "away" else sensor.state
    console.print(
        f"{escaped(title)}: [{colour}]{escaped(state)}[/{colour}]"
        + (
            f", last observation {duration(sensor.quiet_s)} ago"
            if sensor.quiet_s and sensor.state != "starting"
            else ""
        )
        + _counters(sensor.counters)
    )
    if sensor.runs_on:
        console.print(f"its model runs on {escaped(sensor.runs_on)}")
    if sensor.last_problem:
        console.print(f"[yellow]its last problem:[/yellow] {escaped(sensor.last_problem)}")


def _render_offloading(together: OffloadingStatus, console: Console) -> None:
    """Print the state of inference offloading: which devices work for each other, or why they do not."""
    for name, served in together.serves.items():
        if served.why_not:
            console.print(f"{escaped(name)} is not offered to others: {escaped(served.why_not)}")
        elif served.version is not None:
            console.print(
                f"shares {escaped(name)}: version {escaped(served.version)}, {served.waiting} waiting"
                + (f", on the {escaped(served.processor)}" if served.processor else "")
                + (f", refused{_counters(served.refused)}" if served.refused else "")
            )
    for device, answers in together.helped.items():
        console.print(f"helps {escaped(device)}: {count_of(answers, 'answer')}")
    for device, worker in together.helpers.items():
        if worker.answered:
            console.print(f"helped by {escaped(device)}: {count_of(worker.answered, 'answer')}")
        if worker.left_alone_s:
            console.print(
                f"[yellow]sends no inference requests to {escaped(device)} for the next {worker.left_alone_s} "
                f"s:[/yellow] {escaped(worker.reason)}"
            )
    for name, offloaded in together.asks.items():
        if offloaded.why_not:
            console.print(
                f"no other device helps with {escaped(name)}: {escaped(offloaded.why_not)}"
            )
    if together.privacy_left is not None:
        console.print(f"privacy budget left for today: {together.privacy_left:g}")


def _worker_line(runtime: str, worker: WorkerStatus) -> str:
    text = (
        f"inference: {escaped(runtime)}, {worker.inferences} done, {worker.failed} failed, "
        f"{worker.workers_lost} worker processes lost\n"
        f"skipped readings: {worker.superseded} replaced by newer ones, {worker.late} later than "
        f"{worker.deadline_ms} ms, {worker.stale} with inputs older than {worker.state_age_max_ms} ms"
    )
    for cause, readings in worker.dropped.items():
        text += f", {readings} {DROPPED.get(cause) or escaped(cause)}"
    if worker.unchanged:
        text += f"\nresults repeated for unchanged frames: {worker.unchanged}"
    if worker.withheld:
        text += f"\nresults withheld while the robot had no permit: {worker.withheld}"
    if worker.last_failure:
        text += f"\n[yellow]last reading without a result:[/yellow] {escaped(worker.last_failure)}"
    return text

"""The live table: one row for each device, and lines below with events and commands to try.

Wide terminals show a device's links in one line, others one below the other. Latencies are the 50th and 99th percentile
of the last ten seconds. Unknown values are shown as a dot. The table needs 80 columns.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final

from rich import box
from rich.console import Group
from rich.table import Table
from rich.text import Text

from flockmq.cli.apps.city.plan import CUT_OFF, DEVICES, KILLED, LINKS
from flockmq.cli.apps.demo.scenario import ScenarioAction

if TYPE_CHECKING:
    from collections.abc import Mapping

    from rich.console import RenderableType

    from flockmq.cli.apps.city.measure.ledger import FaultRecord
    from flockmq.cli.apps.city.measure.percentiles import RecentDurations
    from flockmq.cli.apps.city.measure.recorder import Recorder
    from flockmq.cli.apps.demo.scenario import ScenarioStep

WIDE_COLUMNS: Final = 110
UNKNOWN: Final = "·"
PERCENTS: Final = (50, 99)
FAULTS_SHOWN: Final = 2
"""Number of recent faults shown: as many as fit in a line of 80 columns."""
EVENTS: Final = {
    ScenarioAction.KILL: f"{KILLED} is killed",
    ScenarioAction.START_AGAIN: f"{KILLED} restarts",
    ScenarioAction.NEW_MODEL: "an operator publishes a new model version",
    ScenarioAction.CUT: "the network is cut in two",
    ScenarioAction.HEAL: "the network is joined again",
}


@dataclass(slots=True)
class TableData:
    """The data in the table.

    Attributes:
        port: Port of the device on which users subscribe.
        recorder: The devices' records.
        page: Address of that device's page.
        reports: Status of each running device.
        pids: Process id of each running device.
        began_ns: When all devices were linked; None if not yet.
        fault: Kind of the current fault.
        killed: Devices that are down.
        next_step: The next step of the scenario, if there is one.
    """

    port: int
    recorder: Recorder
    page: str = ""
    reports: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    pids: Mapping[str, int] = field(default_factory=dict)
    began_ns: int | None = None
    fault: str | None = None
    killed: frozenset[str] = frozenset()
    next_step: ScenarioStep | None = None


def watch_command(port: int) -> str:
    """Return a command that shows the devices' messages."""
    return f"mosquitto_sub -p {port} -t 'flock/v1/+/obstacle/#' -v"


def render(board: TableData, now_ns: int, columns: int) -> RenderableType:
    """Render the table for a terminal of this width."""
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
    table.add_column("device\nprocess", no_wrap=True)
    table.add_column("links\nms", no_wrap=True)
    for head in ("up", "obj.", "model"):
        table.add_column(f"{head}\n", justify="right", no_wrap=True)
    table.add_column("forecast\nn e s w", justify="right", no_wrap=True)
    table.add_column("object\nto state", justify="right", no_wrap=True)
    table.add_column("capture to\nresult", justify="right", no_wrap=True)
    for name in DEVICES:
        report = board.reports.get(name)
        device = Text.assemble((name, "bold"), f"\n{board.pids.get(name, '')}")
        if report is None:
            down = name in board.killed
            table.add_row(device, Text("killed", "bold red") if down else Text("starting", "dim"))
        else:
            table.add_row(device, *_cells(name, report, board.recorder, now_ns, columns))
    return Group(_title(board, now_ns), table, *_footer(board, now_ns))


def _cells(
    name: str, report: Mapping[str, Any], recorder: Recorder, now_ns: int, columns: int
) -> list[Text | str]:
    peers = report["peers"]
    alive = sum(map(bool, peers.values()))
    models = list(report["models"].values())
    version = models[0]["version"] if models else None
    forecast = report["forecast"]
    return [
        _links(report["links"], columns),
        Text(f"{alive}/{len(peers)}", style="" if alive == len(peers) else "bold red"),
        str(report["obstacles"]),
        UNKNOWN if version is None else f"v{version}",
        UNKNOWN if forecast is None else " ".join(f"{value:.0f}" for value in forecast),
        _latency(recorder.recent_applied[name], now_ns),
        _latency(recorder.recent_decided[name], now_ns),
    ]


def _links(links: list[Mapping[str, Any]], columns: int) -> Text:
    text = Text()
    for link in sorted(links, key=lambda link: str(link["name"])):
        if text:
            text.append("  " if columns >= WIDE_COLUMNS else "\n")
        rtt_ms = link["rtt_ms"]
        text.append(link["name"], style="" if link["established"] else "red")
        text.append(f" {UNKNOWN:>4}" if rtt_ms is None else f" {rtt_ms:4.1f}", style="cyan")
    return text or Text("none", style="bold red")


def _latency(recent: RecentDurations, now_ns: int) -> str:
    values = recent.percentiles_ms(now_ns, *PERCENTS)
    if values is None:
        return UNKNOWN
    return "/".join(f"{value:.0f}" if value >= 100 else f"{value:.1f}" for value in values)


def _title(board: TableData, now_ns: int) -> Text:
    title = Text("flockmq", style="bold")
    title.append("  five devices, each with its own broker, in one mesh", style="not bold")
    if board.began_ns is not None:
        title.append(f"  {(now_ns - board.began_ns) / 1e9:.0f} s", style="not bold cyan")
    if board.page:
        title = Text.assemble("see the fleet on ", (board.page, "bold green"), "\n\n", title)
    return title


def _footer(board: TableData, now_ns: int) -> list[Text]:
    lines = [Text.assemble("now    ", _current_state(board, now_ns))]
    faults = board.recorder.ledger.faults
    if board.began_ns is not None and faults:
        past = "   ".join(
            _describe_fault(board, fault, board.began_ns) for fault in faults[-FAULTS_SHOWN:]
        )
        lines.append(Text.assemble("faults ", past))
    lines += _offloading_lines(board)
    lines += [
        Text.assemble(
            "watch  ", (watch_command(board.port), "green"), "   quit  ", ("Ctrl-C", "green")
        ),
        Text.assemble(
            "kill   ",
            ("kill -9 PROCESS", "green"),
            " kills a device; it restarts after three seconds",
        ),
        Text("       latencies: p50/p99 of 10 s, in ms; forecast: waiting vehicles in 30 s", "dim"),
    ]
    return lines


def _offloading_lines(board: TableData) -> list[Text]:
    """Return lines on offloading: which devices run inference for others, and which find no remote worker."""
    helped, alone = [], []
    for name, report in board.reports.items():
        together = report.get("together", {"helped": {}, "asks": {}})
        helped += [f"{name} helps {other} ({n})" for other, n in together["helped"].items()]
        missing = [
            f"{what}: {status['why_not']}"
            for what, status in together["asks"].items()
            if status["why_not"]
        ]
        alone += [f"{name} infers alone; {missing[0]}"] if missing else []
    lines = [Text.assemble("stages ", ("   ".join(helped), "green"))] if helped else []
    return lines + [Text.assemble("       ", (line, "red")) for line in alone]


def _current_state(board: TableData, now_ns: int) -> tuple[str, str]:
    if board.began_ns is None:
        return "the devices start and connect", "cyan"
    if board.killed:
        were = "was" if len(board.killed) == 1 else "were"
        return f"{', '.join(sorted(board.killed))} {were} killed and will restart", "bold red"
    if board.fault == "cut":
        sides = (sorted(CUT_OFF), sorted(set(DEVICES) - CUT_OFF))
        return "network cut in two: " + " | ".join(" ".join(side) for side in sides), "bold red"
    if not _is_recovered(board):
        return "the devices reconnect and catch up", "cyan"
    if board.next_step is not None:
        due_s = max(0.0, board.next_step.at_s - (now_ns - board.began_ns) / 1e9)
        return f"all is well; next, in {due_s:.0f} s: {EVENTS[board.next_step.act]}", "green"
    return "all is well", "green"


def _is_recovered(board: TableData) -> bool:
    """Return whether all links are up, all devices know each other, and all faults are healed."""
    ledger = board.recorder.ledger
    return (
        len(ledger.links.up()) == len(LINKS)
        and set(board.reports) == set(DEVICES)
        and all(all(report["peers"].values()) for report in board.reports.values())
        and all(fault.healed_ns is not None for fault in ledger.faults)
    )


def _describe_fault(board: TableData, fault: FaultRecord, began_ns: int) -> str:
    at_s = (fault.window.begin_ns - began_ns) / 1e9
    healed_ms = board.recorder.ledger.healed_ms(fault)
    ended = UNKNOWN if healed_ms is None else f"healed in {healed_ms:.0f} ms"
    return f"{fault.name} at {at_s:.0f} s: {ended}"

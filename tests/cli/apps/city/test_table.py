"""The live table's description of the whole fleet."""

from io import StringIO

import pytest
from rich.console import Console

from flockmq.cli.apps.city.measure.ledger import EventLedger
from flockmq.cli.apps.city.measure.recorder import Recorder
from flockmq.cli.apps.city.plan import DEVICES, LINKS
from flockmq.cli.apps.city.table import TableData, render
from flockmq.cli.apps.demo.scenario import ScenarioAction, ScenarioStep

S = 1_000_000_000


def shown(board, now_ns):
    """Return the table as text, for a terminal of 80 columns."""
    console = Console(file=StringIO(), width=80)
    console.print(render(board, now_ns, 80))
    return console.file.getvalue()


@pytest.fixture
def board():
    board = TableData(1883, Recorder(DEVICES, EventLedger(DEVICES, 60 * S)), began_ns=0)
    board.pids = {name: 4_000 + index for index, name in enumerate(DEVICES)}
    board.next_step = ScenarioStep(30.0, ScenarioAction.CUT)
    everybody = dict.fromkeys(DEVICES, True)
    for name in DEVICES:
        board.reports[name] = {
            "peers": everybody, "models": {}, "forecast": None, "links": [], "obstacles": 0,
        }  # fmt: skip
    for a, b in LINKS:
        link(board, a, b, up=True)
    return board


def link(board, a, b, *, up):
    board.recorder.ledger.link_changed(a, b, S, up=up)
    board.recorder.ledger.link_changed(b, a, S, up=up)


def test_address_of_the_page_is_shown(board):
    board.page = "http://127.0.0.1:18836"
    assert "see the fleet on http://127.0.0.1:18836" in shown(board, 20 * S)


def test_all_is_well_is_shown_only_after_full_recovery(board):
    assert "all is well; next, in 10 s: the network is cut in two" in shown(board, 20 * S)
    fault = board.recorder.ledger.killed("j-1-2", 20 * S)
    report = board.reports.pop("j-1-2")
    board.killed = frozenset(["j-1-2"])
    assert "j-1-2 was killed and will restart" in shown(board, 21 * S)
    board.killed = frozenset()
    board.recorder.ledger.end_fault(fault, 23 * S)
    steps = [
        lambda: board.reports.update({"j-1-2": report}),
        lambda: [link(board, a, b, up=True) for a, b in LINKS if "j-1-2" in {a, b}],
        lambda: board.recorder.ledger.evaluate(26 * S),
    ]
    for step in steps:
        assert "the devices reconnect" in shown(board, 24 * S)
        step()
    text = shown(board, 26 * S)
    assert "all is well" in text
    assert "kill j-1-2 at 20 s: healed in 0 ms" in text


def test_table_shows_the_process_id_of_each_device(board):
    lines = shown(board, 20 * S).splitlines()
    row = next(number for number, line in enumerate(lines) if line.split()[:1] == ["j-1-1"])
    assert lines[row + 1].split() == ["4000"]


def test_table_shows_who_helps_whom_and_why_nobody_does(board):
    gateway = {"helped": {"j-1-1": 12}, "asks": {}}
    camera = {"helped": {}, "asks": {"encode": {"why_not": ""}}}
    board.reports["j-0-1"]["together"] = gateway
    board.reports["j-1-1"]["together"] = camera
    assert "stages j-0-1 helps j-1-1 (12)\n" in shown(board, 20 * S)
    camera["asks"]["encode"]["why_not"] = "no device shares it"
    assert "j-1-1 infers alone; encode: no device shares it\n" in shown(board, 20 * S)

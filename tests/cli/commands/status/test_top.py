"""`flockmq status --watch`: what it shows, on terminals of any size, and how it leaves them."""

import io
import json
import os
import signal

import msgspec
import pytest
from rich.console import Console

from flockmq.cli.commands.status.watch.layout import as_text, on_screen
from flockmq.cli.commands.status.watch.tables import fill, sheets
from flockmq.cli.commands.status.watch.topic_rates import TOPICS_MAX, TopicRates, TopicRow
from flockmq.cli.commands.status.watch.view_model import DeviceRow, LinkRow, build_overview
from flockmq.cli.commands.status.world_fields import WorldView
from flockmq_agent.contract.payloads.problem import Problem
from flockmq_agent.core.reports.fields import DeviceReport, LinkStatus
from tests.support.program import DEADLINE_S, PROGRAM, device, device_toml, output_of
from tests.support.terminal import in_terminal

CLEARS = "\x1b[2J"


def world(**devices):
    """Return a world with these devices; each has its links as `neighbour: state`."""
    return msgspec.convert(
        {
            "device": "a",
            "site": "town",
            "devices": {
                name: {
                    "alive": state == "up",
                    "state": state,
                    "resources": {"cpu_percent": 12.34, "rss_mb": 80},
                    "models": {"m": {"state": "active", "running": "2"}},
                    "inferences": {"m": {"latency_ms": 5, "age_ms": 10}},
                    "links": {
                        to: {"state": is_up, "age_ms": 60_000} for to, is_up in links.items()
                    },
                }
                for name, (state, links) in devices.items()
            },
        },
        WorldView,
    )


def report(*neighbours):
    links = tuple(LinkStatus(name, 0.4, established=True) for name in neighbours)
    lost = Problem("device", "is lost", device="j-7", why="no route", do="start it", for_s=300)
    return DeviceReport("a", 1, 60.0, site="town", links=links, problems=(lost,))


@pytest.fixture
def picture():
    names = [f"j-{number}" for number in range(30)]
    devices = {name: ("up", {"a": "up"}) for name in names} | {"j-7": ("lost", {})}
    topics = tuple(TopicRow(f"home/{number}/" + "x" * 90, 1.5, 20) for number in range(50))
    return build_overview(
        report(*names[:9]), world(a=("up", {}), **devices), topics, messages_per_s=1_234
    )


def drawn(picture, columns, lines, *, active=0, keys=lambda tables: None):
    """Return the lines on a terminal of this size."""
    tables = sheets()
    fill(tables, picture)
    keys(tables)
    console = Console(file=io.StringIO(), width=columns, height=lines)
    screen = on_screen(picture, tables, active, (columns, lines))
    rendered = console.render_lines(screen, console.options.update_dimensions(columns, lines))
    return ["".join(segment.text for segment in line) for line in rendered]


@pytest.mark.parametrize(
    ("columns", "lines"), [(80, 24), (200, 50), (150, 12), (40, 10), (10, 3), (1, 1)]
)
def test_screen_has_exactly_the_size_of_the_terminal(picture, columns, lines):
    shown = drawn(picture, columns, lines)
    assert [len(line) for line in shown] == [columns] * lines


@pytest.mark.parametrize(("columns", "lines"), [(80, 24), (200, 50)])
def test_everything_important_is_on_the_screen(picture, columns, lines):
    text = "\n".join(drawn(picture, columns, lines))
    for expected in (
        "30 of 31 devices up", "1 problem",
        "j-7 is lost (for 5 min): no route; start it",
        "1,234 messages/s", "inferences 5.0 ms", "round trips 0.4 ms",
        "a - j-0 ", "home/0/x", " of 50 ", "q quit",
    ):  # fmt: skip
        assert expected in text


def test_long_problem_keeps_its_remedy_on_a_narrow_terminal(picture):
    long = Problem("sensor", "door is silent", why="it cannot be opened, " * 4, do="replug")
    shown = drawn(msgspec.structs.replace(picture, problems=(long,) * 20), 80, 24)
    assert sum("replug" in line for line in shown) == 4
    assert any(line.startswith("device ") for line in shown)


def test_lost_devices_come_first_until_sorted_otherwise(picture):
    shown = drawn(picture, 80, 24)
    first = next(number for number, line in enumerate(shown) if line.startswith("device ")) + 1
    assert shown[first].split()[:2] == ["j-7", "lost"]
    by_name = drawn(picture, 80, 24, keys=lambda tables: tables[0].sort(-1))
    assert by_name[first].split() == ["a", "up", "12", "80", "5.0", "m", "2"]


@pytest.mark.slow
def test_tables_can_be_sorted_by_every_column(picture):
    for table in range(3):
        for column in range(6):
            drawn(picture, 80, 24, keys=lambda tables, t=table, c=column: tables[t].sort(c))


def test_chosen_table_gets_the_room_and_can_be_scrolled(picture):
    assert any("topic 1-4 of 50" in line for line in drawn(picture, 80, 24, active=0))
    few = picture.devices[:3], picture.links[:3]
    small = msgspec.structs.replace(picture, devices=few[0], links=few[1])
    assert any("topic 1-8 of 50" in line for line in drawn(small, 80, 24, active=2))
    end = drawn(small, 80, 24, active=2, keys=lambda tables: tables[2].scroll(99))
    assert any("topic 43-50 of 50" in line for line in end)


def test_control_characters_never_reach_the_terminal():
    name = f"x{CLEARS}\u202e\n"
    odd = build_overview(
        report(name), world(**{name: ("up", {f"y{CLEARS}": "up"})}), (TopicRow(name, 1, 1),)
    )
    tables = sheets()
    fill(tables, odd)
    console = Console(file=io.StringIO(), width=200)
    console.print(as_text(odd, tables))
    for text in ("\n".join(drawn(odd, 200, 50)), console.file.getvalue()):
        assert r"x\x1b[2J\u202e\n" in text
        assert text.replace("\n", "").isprintable()


def test_links_are_described_as_on_the_page():
    there = world(
        a=("up", {"b": "up"}),
        b=("up", {"a": "down", "c": "up", "d": "up", "f": "down"}),
        c=("up", {"b": "up"}),
        d=("lost", {"e": "up"}),
        e=("lost", {}),
        f=("up", {}),
    )
    found = build_overview(report("b"), there, ()).links
    assert [(*link.devices, link.state) for link in found] == [
        ("a", "b", "up"), ("b", "c", "up"), ("b", "d", "down"), ("d", "e", "unknown"),
    ]  # fmt: skip
    assert found[0] == LinkRow(("a", "b"), "up", 0.4, 0, 0)


def test_device_of_the_first_release_has_no_world():
    known = msgspec.structs.replace(report("b"), peers={"b": True, "c": False})
    assert build_overview(known, None, ()).devices == (DeviceRow("b", "up"), DeviceRow("c", "lost"))


def test_topics_are_counted_over_several_seconds():
    rates = TopicRates(0.0)
    for second in range(1, 31):
        for _ in range(4):
            rates.count("busy", 10)
        if second % 2:
            rates.count("calm", 100)
        rows = rates.busiest(float(second))
    assert rows == (TopicRow("busy", 4.0, 40), TopicRow("calm", 0.5, 50))
    for number in range(TOPICS_MAX + 10):
        rates.count(str(number), 0)
    assert len(rates.busiest(31.0)) == 100


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with device(device_toml(tmp_path_factory.mktemp("top"))) as (_, port, _):
        yield port


@pytest.mark.slow
def test_output_that_is_no_terminal_gets_one_picture(port):
    found = json.loads(output_of("status", "--watch", "-p", port, "--json"))
    assert (found["device"], found["site"]) == ("lot-1", "town")
    assert [each["name"] for each in found["devices"]] == ["lot-1"]
    assert "local/flockmq/status" in [each["topic"] for each in found["topics"]]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("end", "status"), [(b"q", 0), (b"\x03", 130), (signal.SIGTERM, 128 + signal.SIGTERM)]
)
def test_terminal_is_left_as_it_was(port, end, status):
    with in_terminal([*PROGRAM, "status", "--watch", "-p", port]) as terminal:
        before = terminal.settings()
        assert "lot-1" in terminal.read_until("tab next table")
        assert terminal.settings() != before
        terminal.resize(50, 200)
        terminal.read_until("\x1b[50;1H")  # the cursor goes to the new last line
        if isinstance(end, bytes):
            terminal.write(end)
        else:
            os.kill(terminal.process.pid, end)
        terminal.read_until("\x1b[?1049l")  # back to the normal screen
        assert "\x1b[?25h" in terminal.output  # with a cursor
        assert terminal.process.wait(DEADLINE_S) == status
        assert terminal.settings() == before

"""How `flockmq watch` and `flockmq status` print what devices and clients publish."""

import io

import pytest
from aiomqtt import Message, Topic
from rich.console import Console

from flockmq.cli.commands.status.summary import render
from flockmq.cli.commands.sub.printer import format_message
from flockmq.cli.output.text import printable
from flockmq_agent.core.reports.fields import (
    BridgeStatus,
    DeviceReport,
    HubStatus,
    KnownDeviceStatus,
    LinkStatus,
    ModelState,
)

NOW_MS = 1_700_000_000_000
NESTED = b'{"x":' * 300 + b"1" + b"}" * 300
"""Nested more deeply than orjson can encode."""


def shown(topic, payload, *, retain=False, characters_max=None):
    message = Message(Topic(topic), payload, 0, retain, 0, None)
    return format_message(message, NOW_MS, characters_max).plain


def test_age_is_computed_from_the_payload():
    text = shown("home/lamp", b'{"at_ms": %d, "on": true}' % (NOW_MS - 12))
    assert text.endswith('  12 ms home/lamp {"on":true}')
    assert "   90 s " in shown("home/lamp", b'{"at_ms": %d}' % (NOW_MS - 90_000))
    assert "  -5 ms " in shown("home/lamp", b'{"at_ms": %d}' % (NOW_MS + 5))


@pytest.mark.parametrize(
    ("payload", "text"),
    [
        (b"", "(empty: deleted)"),
        (b"on", "on"),
        (b"\xff\x00", "2 bytes: ff 00"),
        (b"\xff" * 100, "100 bytes: " + " ".join(["ff"] * 64) + "…"),
        (b'{ "on":\n 1 }', '{"on":1}'),
        (b'{"at_ms": true}', '{"at_ms":true}'),
        (b'{"at_ms": "x"}', '{"at_ms":"x"}'),
        (b"[1,\n2]", "[1,\\n2]"),
        (b"[red]x\\[/red]", "[red]x\\[/red]"),
        (NESTED, NESTED.decode()),
        (b'{"at_ms": 0,' + NESTED[1:], '{"at_ms": 0,' + NESTED[1:].decode()),
    ],
)
def test_any_payload_can_be_shown(payload, text):
    assert shown("home/x", payload).endswith(f" home/x {text}")


def test_long_payload_is_cut_on_a_terminal():
    payload = b'{"at_ms": %d, "much": "' % NOW_MS + b"x" * 3_000 + b'"}'
    cut = '{"much":"' + "x" * 11 + "… and 2,991 more characters"
    assert shown("home/x", payload, characters_max=20).endswith(f" home/x {cut}")
    assert shown("home/x", b"x" * 20, characters_max=20).endswith(" home/x " + "x" * 20)
    assert shown("home/x", payload).endswith(' home/x {"much":"' + "x" * 3_000 + '"}')


def test_control_characters_are_escaped():
    text = shown("a/\x1b]0;t\x07", b"\x1b[2J\r\xc2\x9b\xe2\x80\xae")
    assert text.isprintable()
    assert text.endswith("a/\\x1b]0;t\\x07 \\x1b[2J\\r\\x9b\\u202e")
    assert printable("größe 1°") == "größe 1°"


def test_payload_that_is_invalid_for_its_topic_is_marked():
    text = shown("flock/v1/home/heartbeat/a", b'{"at_ms": 1}')
    assert "  invalid: heartbeat: " in text
    assert "  invalid" in shown("flock/v1/home/heartbeat/a", b"\xff")
    assert "  invalid" not in shown("flock/v1/home/heartbeat/a", b"")
    assert "  invalid" not in shown("flock/v1/home/nothing/a", b"{}")


def test_retained_message_is_marked():
    assert " home/x retained on" in shown("home/x", b"on", retain=True)


def rendered(report):
    out = io.StringIO()
    render(report, Console(file=out, width=100, soft_wrap=True))
    return out.getvalue()


def test_report_shows_links_peers_models_and_problems():
    text = rendered(
        DeviceReport(
            "a", 3, 61.0, site="town",
            links=(LinkStatus("b", rtt_ms=0.25, established=True, dropped=7), LinkStatus("c")),
            dial_failures={"d": "[Errno 111] Connection refused"},
            closed_links={"e": "silent for 2000 ms"},
            hubs=(HubStatus("h:1883", True, integrity="none", peers={"b": True}, counters={"lost": 2}),
                  HubStatus("i:1883", last_failure="no answer")),
            bridges=(BridgeStatus("plant", "p:1883", "active", waiting=3, counters={"in": 5}),
                     BridgeStatus("yard", "y:1883", "away", "no answer")),
            peers={"b": True, "d": False}, catch_up="caught_up",
            obstacles=4,
            models={"forecaster": ModelState("2", "active")},
            runtime="ai_edge_litert",
            invalid={"obstacle": 5},
            last_invalid="flock/x\x1b[2J from b: no",
            last_problem="bad frame from b",
        )
    )  # fmt: skip
    assert "a of site town, up 61 s" in text
    rows = {row.split()[0]: row.split()[1:] for row in text.splitlines() if row}
    assert rows["b"] == ["up", "0.25", "ms", "0", "7", "0"]
    assert rows["c"] == ["connecting", "-", "0", "0", "0"]
    assert rows["d"] == ["down", "[Errno", "111]", "Connection", "refused"]
    for part in (
        "hub h:1883: connected, carries links to b (integrity: none) (lost 2)",
        "hub i:1883: disconnected, no answer", "a: the hub i:1883 is not connected\n",
        "bridge plant to p:1883: active, 3 waiting (in 5)",
        "bridge yard to y:1883: away, no answer",
        "other devices up: b\n", "d is lost\n   [Errno 111] Connection refused\n",
        "shared state: caught up with a neighbour\n", "objects known: 4", "version 2, active",
        "a: invalid messages received\n   obstacle (5), most recently: flock/x\\x1b[2J from b",
        "last link or disk event: bad frame",
    ):  # fmt: skip
        assert part in text


def test_report_says_what_a_state_is_about_and_when_a_problem_was():
    text = rendered(
        DeviceReport(
            "a", 1, 1.0, site="town", known={"b": KnownDeviceStatus()},
            models={"m": ModelState("1", "failed", "2", "sample: it is off by 3")},
            last_problem="bad frame from b", last_problem_ago_s=300,
        )
    )  # fmt: skip
    assert "model m: version 1, and version 2 has failed, sample: it is off by 3\n" in text
    assert "last link or disk event: bad frame from b (5 min ago)\n" in text
    assert "no links: nothing reaches other devices now\n" in text


def test_report_says_why_a_device_is_alone():
    assert "device.toml lists no other device; add [[neighbour]] or [discovery]\n" in rendered(
        DeviceReport("a", 1, 1.0, site="town")
    )
    linked = DeviceReport("a", 1, 1.0, site="town", links=(LinkStatus("b", established=True),))
    assert "neighbours that belong to another site or are only brokers: b\n" in rendered(linked)


def test_report_of_a_broker_without_an_agent():
    text = rendered(DeviceReport("a", 1, 1.0))
    assert "only a broker" in text
    assert "no links" in text
    assert "other devices up" not in text

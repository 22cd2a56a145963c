"""The topics and payloads of agents' operations, as people type them."""

import numpy as np
import pytest

from flockmq_agent.contract.operations import (
    AddToCount,
    AddToSet,
    AgentGoodbye,
    AgentHeartbeat,
    CorrectCount,
    RemoveFromSet,
    RemoveObstacle,
    ReportObstacle,
    message_for,
    read_operation,
)

ROCK = ReportObstacle("a", "rock", 3.0, 1.0, "", 60_000)


@pytest.mark.parametrize(
    ("topic", "payload", "expected"),
    [
        ("obstacle/a/report", b'{"kind": "rock", "x": 3, "y": 1}', ROCK),
        ("obstacle/a/report", b'\xef\xbb\xbf{"kind": "rock", "x_m": 3, "y_m": 1.0}\r\n', ROCK),
        (
            "obstacle/a/report",
            b'{"kind": "rock", "x": 3, "y": 1, "ttl_s": 0.5, "frame": "yard"}',
            ROCK._replace(frame="yard", ttl_ms=500),
        ),
        ("obstacle/a/remove", b"", RemoveObstacle("a")),
        ("count/a/add", b"1\n", AddToCount("a", 1)),
        ("count/a/add", b"+2", AddToCount("a", 2)),
        ("count/a/add", b"-3.0", AddToCount("a", -3)),
        ("count/a/add", b'{"amount": 1, "id": 17}', AddToCount("a", 1, "17")),
        ("count/a/set", b"0012", CorrectCount("a", 12)),
        ("set/a/add", b"fetch pallet 7\n", AddToSet("a", "fetch pallet 7")),
        ("set/a/add", b"007", AddToSet("a", "007")),
        ("set/a/add", '"[3, 4] ü"'.encode(), AddToSet("a", "[3, 4] ü")),
        ("set/a/remove", b'"dig"', RemoveFromSet("a", "dig")),
        ("agent/a/heartbeat", b"", AgentHeartbeat("a", 5)),
        ("agent/a/heartbeat", b"30", AgentHeartbeat("a", 30)),
        ("agent/a/goodbye", b"", AgentGoodbye("a")),
    ],
)
def test_operation_is_read(topic, payload, expected):
    read = read_operation(f"local/flockmq/{topic}", payload)
    assert (type(read), read) == (type(expected), expected)


@pytest.mark.parametrize(
    ("topic", "payload", "reason", "form"),
    [
        ("obstacle/a/report", b"", "truncated", '{"kind": "rock", "x": 3, "y": 1}'),
        ("obstacle/a/report", b'{"x": 3, "y": 1}', "kind", '"kind": "rock"'),
        ("obstacle/a/report", b'{"kind": "rock", "x": 3}', "one x and one y", '"y": 1'),
        ("obstacle/a/report", b'{"kind": "r", "x": 3, "x_m": 4, "y": 1}', "one x", '"x": 3'),
        ("obstacle/a/report", b'{"kind": "r", "x": "3", "y": 1}', "$.x", '"x": 3'),
        ("obstacle/a/report", b'{"kind": "r", "x": NaN, "y": 1}', "malformed", '"x": 3'),
        ("obstacle/a/report", b'{"kind": "r", "x": 3, "y": 1, "ttl": 5}', "ttl", "ttl_s"),
        ("obstacle/a/report", b'{"kind": "r", "x": 3, "y": 1, "ttl_s": 3601}', "3600", "ttl_s"),
        ("obstacle/a/report", b'{"kind": "r", "x": 3, "y": 1, "frame": "self"}', "scan", "frame"),
        ("obstacle/a/remove", b"false", "no payload", "an empty message"),
        ("obstacle/a", b"", "no operation", "obstacle/NAME/report or local/flockmq/obstacle/NAME/remove"),
        ("counter/a/add", b"1", "no operation", "count/NAME/add"),
        ("count/Big Rocks/add", b"1", "no name", "a-z, 0-9 and -"),
        ("count/a/b/add", b"1", "no name", "count/NAME/add"),
        *[
            ("count/a/add", payload, "whole number", "such as 1 or -3")
            for payload in (b"", b"one", b"1.5", b"1.250", b"true", b"nan", b"1e400", b"1798301002271")
        ],
        ("count/a/add", b'{"add": 1}', "add", '"amount": 1'),
        ("count/a/add", b'{"amount": true}', "bool", '"amount": 1'),
        *[
            ("count/a/set", payload, "refused", "a number such as 12")
            for payload in (b"five", b"-1", b"ON", b"1.250", b"9" * 5_000)
        ],
        ("set/a/add", b" ", "1 to 64", "one element as text"),
        ("set/a/add", b"x" * 65, "1 to 64", "one element as text"),
        ("set/a/add", b'["dig", "fetch"]', "array", "one element as text"),
        ("set/a/add", b"dig\nfetch", "one line", "one element as text"),
        ("set/a/add", "dig".encode("utf-16"), "not UTF-8", "one element as text"),
        ("set/a/delete", b"dig", "no operation", "set/NAME/remove"),
        ("agent/a/heartbeat", b'{"at_ms": 1}', "time-out", "an empty message"),
        ("agent/a/heartbeat", b"1798301002", "time-out", "seconds such as 30"),
    ],
)  # fmt: skip
def test_wrong_operation_is_refused_with_the_right_form(topic, payload, reason, form):
    with pytest.raises(ValueError, match="; publish ") as refused:
        read_operation(f"local/flockmq/{topic}", payload)
    assert reason in refused.value.reason
    assert form in refused.value.remedy
    assert len(refused.value.reason) <= 300 >= len(refused.value.remedy)


def test_method_may_pass_numpy_numbers_and_any_text_but_no_nan():
    report = {"kind": "rock", "x": np.float32(3), "y": np.int64(1)}
    assert read_operation(*message_for("obstacle", "a", "report", report)) == ROCK
    assert read_operation(*message_for("set", "a", "add", ' "x" ')).element == ' "x" '
    with pytest.raises(ValueError, match="finite"):
        message_for("obstacle", "a", "report", report | {"x": float("nan")})

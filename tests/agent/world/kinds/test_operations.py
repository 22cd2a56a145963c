"""The topics and payloads of agents' operations, as people type them."""

import json

import numpy as np
import pytest

from flockmq_agent.world.kinds.obstacles import ReportObstacle
from flockmq_agent.world.kinds.registry import message_for, read_operation
from flockmq_agent.world.kinds.tables import RecordToPut

ROCK = ReportObstacle("rock", (3.0, 1.0), "", 60_000)


@pytest.mark.parametrize(
    ("topic", "payload", "expected"),
    [
        ("obstacle/a/report", b'{"kind": "rock", "x": 3, "y": 1}', ("a", ROCK)),
        (
            "obstacle/a/report",
            b'\xef\xbb\xbf{"kind": "rock", "x_m": 3, "y_m": 1.0}\r\n',
            ("a", ROCK),
        ),
        (
            "obstacle/a/report",
            b'{"kind": "rock", "x": 3, "y": 1, "ttl_s": 0.5, "frame": "yard"}',
            ("a", ROCK._replace(frame="yard", ttl_ms=500)),
        ),
        ("obstacle/a/remove", b"", ("a",)),
        ("count/a/add", b"1\n", ("a", (1, ""))),
        ("count/a/add", b"+2", ("a", (2, ""))),
        ("count/a/add", b"-3.0", ("a", (-3, ""))),
        ("count/a/add", b'{"amount": 1, "id": 17}', ("a", (1, "17"))),
        ("count/a/add", b'{"amount": 1, "id": NaN}', ("a", (1, ""))),
        ("count/a/add", b'{"amount": 1, "id": %d}' % 3**80, ("a", (1, str(3**80)))),
        ("count/a/set", b"-3", ("a", -3)),
        ("count/a/set", b'{"amount": 12}', ("a", 12)),
        ("count/a/set", b"0012", ("a", 12)),
        ("set/a/add", b"fetch pallet 7\n", ("a", "fetch pallet 7")),
        ("set/a/add", b"007", ("a", "007")),
        ("set/a/add", '"[3, 4] ü"'.encode(), ("a", "[3, 4] ü")),
        ("set/a/remove", b'"dig"', ("a", "dig")),
        ("agent/a/heartbeat", b"", ("a", 5)),
        ("agent/a/heartbeat", b"30", ("a", 30)),
        ("agent/a/heartbeat", b"alive", ("a", 5)),
        ("agent/a/heartbeat", b'{"battery": 80}', ("a", 5)),
        ("agent/a/heartbeat", b'{"battery": 80, "timeout_s": 30}', ("a", 30)),
        ("agent/a/goodbye", b"", ("a",)),
        ("agent/Rover_1/goodbye", b"", ("Rover_1",)),
        ("count/Tu\u0308r 2/add", b"1", ("Tür 2", (1, ""))),
        ("set/a/add", "Tu\u0308r".encode(), ("a", "Tür")),
        (
            "obstacle/a/report",
            b'{"kind": "rock", "x": 3, "y": 1, "z_m": 0.4, "seen": {"by": "sonar"}, "shared": true}',
            ("a", ROCK._replace(is_shared=True, fields={"z_m": 0.4, "seen": {"by": "sonar"}})),
        ),
        (
            "obstacle/a/report",
            b'{"kind": "rock", "lat": 3, "lon": 1}',
            ("a", ROCK._replace(is_geodetic=True, fields={"lat": 3, "lon": 1})),
        ),
        ("table/t/3,4/put", b' {"a": 1.50}\n', ("t", "3,4", RecordToPut(b'{"a": 1.50}', None))),
        ("table/t/k/put", b'{"ttl_s": 9}', ("t", "k", RecordToPut(b'{"ttl_s": 9}', 9))),
        ("table/t/k/put", b"007", ("t", "k", RecordToPut(b'"007"', None))),
        ("table/t/k/put", b"", ("t", "k", RecordToPut(b"{}", None))),
        ("table/t/clear/remove", b"", ("t", "clear")),
        ("table/t/clear", b"", ("t",)),
        ("table/t/clear", b"PRESS", ("t",)),
        ("table/t/k/put", b"4.5\0", ("t", "k", RecordToPut(b"4.5", None))),
        ("table/t/k/put", b"it's #1", ("t", "k", RecordToPut(b'"it\'s #1"', None))),
        (
            "table/t/k/put",
            b'{"ttl":4,"ttl_s":NaN}',
            ("t", "k", RecordToPut(b'{"ttl":4,"ttl_s":null}', None, ("ttl_s",))),
        ),
        (
            "table/t/k/put",
            rb'["\"NaN",-Infinity]',
            ("t", "k", RecordToPut(rb'["\"NaN",null]', None, ("1",))),
        ),
        ("count/a/add", b"1\r\n\0", ("a", (1, ""))),
        ("agent/a/heartbeat", b"30\0", ("a", 30)),
        ("agent/a/heartbeat", b"1798301002\0", ("a", 5)),
        ("agent/a/heartbeat", b'{"battery": NaN, "timeout_s": Infinity}', ("a", 5)),
        *[
            ("agent/a/goodbye", will, ("a",))
            for will in (b"offline", b"0", b"disconnected", b'{"online": false}')
        ],
        (
            "obstacle/a/report",
            b'{"kind": "rock", "x": 3, "x_m": NaN, "y": 1, "ttl_s": NaN, "frame": null, "lat": NaN}',
            ("a", ROCK._replace(fields={"lat": None})),
        ),
    ],
)
def test_operation_is_read(topic, payload, expected):
    read = read_operation(f"local/flockmq/{topic}", payload)
    kind, *_, verb = topic.split("/")
    assert (read.kind, read.verb, read.arguments) == (kind, verb, expected)
    assert read.warning is None


@pytest.mark.parametrize(
    "place",
    [
        b'"lat": "53.5", "lon": "9.9"',
        b'"lat": 53.5, "lng": 9.9',
        b'"latitude": 53.5, "longitude": 9.9, "altitude": NaN, "header": {"frame_id": "gps"}',
        b'"x": NaN, "y": NaN, "lat": 53.5, "lon": 9.9',
    ],
)
def test_degrees_are_read_as_receivers_write_them(place):
    read = read_operation("local/flockmq/obstacle/a/report", b'{"kind": "buoy", %s}' % place)
    _, report = read.arguments
    assert (report.position, report.is_geodetic, report.frame) == ((53.5, 9.9), True, "")


@pytest.mark.parametrize(
    "text", ["'{\"a\": 1}'", "'4'", '# depth\r\n{"a": 1}', "/* a */ [1]", "4,5", "NaN"]
)
def test_record_that_resembles_json_stays_text_with_a_warning(text):
    read = read_operation("local/flockmq/table/t/k/put", text.encode())
    assert json.loads(read.arguments[2][0]) == text
    assert "stored as text" in read.warning.reason


@pytest.mark.parametrize(
    ("topic", "payload", "reason"),
    [
        ("table/t/k/put", b'{"lifetime": 4}', "does not expire"),
        ("table/t/k/put", b'{"ttl": 64}', "does not expire"),
        ("agent/a/heartbeat", b"'{\"timeout_s\": 30}'", "timeout is 5 s"),
        *[
            ("obstacle/a/report", b'{"kind": "r", "x": 3, "y": 1, %s}' % more, reason)
            for more, reason in [
                (b'"ttl_s": Infinity', "lasts 60 s"),
                (b'"ttl_s": 2, "ttl_ms": 500', "lasts 2 s"),
                (b'"lon": 1, "lng": 2.5', "but lng is 2.5"),
                (b'"z": 1, "z_m": 2', "but z is 1"),
                (b'"units": "mm"', "units is ignored"),
                (b'"relative": true', "relative is ignored"),
            ]
        ],
    ],
)
def test_field_without_the_effect_that_it_suggests_gets_a_warning(topic, payload, reason):
    assert reason in read_operation(f"local/flockmq/{topic}", payload).warning.reason


@pytest.mark.parametrize(
    ("topic", "payload", "reason", "form"),
    [
        ("obstacle/a/report", b"", "not valid JSON", '{"kind": "rock", "x": 3, "y": 1}'),
        ("obstacle/a/report", b'{"x": 3, "y": 1}', "kind", '"kind": "rock"'),
        ("obstacle/a/report", b'{"kind": "rock", "x": 3}', "one x and one y", '"y": 1'),
        ("obstacle/a/report", b'{"kind": "r", "x": 3, "x_m": 4, "y": 1}', "one x", '"x": 3'),
        ("obstacle/a/report", b'{"kind": "r", "x": "3", "y": 1}', "$.x", '"x": 3'),
        ("obstacle/a/report", b'{"kind": "r", "x": NaN, "y": 1}', "x is NaN", '"x": 3'),
        ("obstacle/a/report", b'{"kind": "r", "x": 3, "y": 1, "ttl": 5}', "ttl", "ttl_s"),
        ("obstacle/a/report", b'{"kind": "r", "x": 3, "y": 1, "ttl_s": 3601}', "3600", "ttl_s"),
        ("obstacle/a/report", b'{"kind": "r", "x": 3, "y": 1, "frame": "self"}', "scan", "frame"),
        ("obstacle/a/report", b'{"kind": "r", "x": 3, "y": 1, "state": "gone"}', "verb remove", "kind"),
        ("obstacle/a/remove", b"false", "no payload", "an empty message"),
        ("obstacle/a", b"", "not a valid operation", "obstacle/NAME/report or local/flockmq/obstacle/NAME/remove"),
        ("counter/a/add", b"1", "not a valid operation", "count/NAME/add"),
        (f"count/{'x' * 65}/add", b"1", "not a valid name", "1 to 64 characters"),
        ("count/rocks /add", b"1", "not a valid name", "spaces at its ends"),
        ("count//add", b"1", "not a valid name", "count/NAME/add"),
        ("table/cells/put", b"{}", "not a valid name and key", "table/NAME/KEY/put"),
        ("table/cells/3/4/put", b"{}", "not a valid name and key", "table/NAME/KEY/put"),
        ("table/cells/a/put", b'{"depth": 4', "not valid JSON", '{"depth_m": 4}'),
        ("table/cells/a/put", b'{"TTL_ms": 4}', "looks like ttl_s", '"ttl_s"'),
        ("table/cells/a/put", b'{"ttl_s": "4"}', "$.ttl_s", '"ttl_s"'),
        ("table/cells/a/put", b"null", "the verb remove", "JSON"),
        ("table/cells/a/put", b"x" * 4_097, "4096 bytes", "JSON"),
        ("table/cells/clear", b"a", "no payload", "an empty message"),
        *[
            ("obstacle/a/report", b'{"kind": "r", "x": 3, "y": 1, "%s": 5}' % key, "looks like", "ttl_s")
            for key in (b"ttl_ms", b"TTL", b"lifetime_s", b"share")
        ],
        ("obstacle/a/report", b'{"kind": "r", "lat": 91, "lon": 1}', "lat is 91", '"lat": 53'),
        ("obstacle/a/report", b'{"kind": "r", "lat": 53.5}', "lon", '"x": 3'),
        ("obstacle/a/report", b'{"kind": "r", "z": NaN, "lat": 1, "lon": -Infinity}', "lon is -Infinity", "lat"),
        ("obstacle/a/report", b'{"kind": NaN, "x": 3, "y": 1}', "kind is NaN", "kind"),
        ("obstacle/a/report", b'{"kind": "r", "lat": "53 N", "lon": 1}', "lat is '53 N'", "lat"),
        ("table/cells/a/put", b"{'a': 1}", "single quotes", "JSON"),
        ("table/cells/clear", b"OFF", "no payload", "an empty message"),
        ("agent/a/goodbye", b"online", "verb heartbeat", "an empty message"),
        ("agent/a/goodbye", b'{"state": "Online"}', "verb heartbeat", "an empty message"),
        ("count/a/b/add", b"1", "not a valid name", "count/NAME/add"),
        *[
            ("count/a/add", payload, "whole number", "such as 1 or -3")
            for payload in (b"", b"one", b"true", b"nan", b"1e400", b"1798301002271")
        ],
        ("count/a/add", b'{"amount": NaN}', "amount is NaN", '"amount": 1'),
        ("count/a/add", b'{"add": 1}', "add", '"amount": 1'),
        ("count/a/add", b'{"amount": true}', "bool", '"amount": 1'),
        *[
            ("count/a/set", payload, "refused", "a number such as 12")
            for payload in (b"five", b'{"amount": 1, "id": 2}', b"ON", b"9" * 5_000)
        ],
        ("set/a/add", b" ", "1 to 64", "one element as text"),
        ("set/a/add", b"x" * 65, "1 to 64", "one element as text"),
        ("set/a/add", b'["dig", "fetch"]', "array", "one element as text"),
        ("set/a/add", b"dig\nfetch", "one line", "one element as text"),
        ("set/a/add", "dig".encode("utf-16"), "not UTF-8", "one element as text"),
        ("set/a/delete", b"dig", "not a valid operation", "set/NAME/remove"),
        ("agent/a/heartbeat", b'{"timeout": 30}', "looks like timeout_s", "an empty message"),
        ("agent/a/heartbeat", b"30s", "timeout", "seconds such as 30"),
        ("agent/a/heartbeat", b"1798301002", "timeout", "seconds such as 30"),
    ],
)  # fmt: skip
def test_wrong_operation_is_refused_with_the_right_form(topic, payload, reason, form):
    with pytest.raises(ValueError, match="; publish ") as refused:
        read_operation(f"local/flockmq/{topic}", payload)
    assert reason in refused.value.reason
    assert form in refused.value.remedy
    assert len(refused.value.reason) <= 300 >= len(refused.value.remedy)


@pytest.mark.parametrize("verb", ["add", "set"])
@pytest.mark.parametrize("payload", [b"1.5", b"1.250", b"0,5"])
def test_fraction_is_refused_with_both_remedies(verb, payload):
    with pytest.raises(ValueError, match=r"whole numbers.*; count in a smaller unit.*sum\(sensor/"):
        read_operation(f"local/flockmq/count/kwh/{verb}", payload)


def test_method_may_pass_numpy_numbers_and_any_text_and_nan_only_in_an_optional_field():
    report = {"kind": "rock", "x": np.float32(3), "y": np.int64(1)}
    assert read_operation(*message_for("obstacle", "a", "report", report)).arguments == ("a", ROCK)
    assert read_operation(*message_for("set", "a", "add", ' "x" ')).arguments == ("a", ' "x" ')
    unknown = message_for("obstacle", "a", "report", report | {"alt": np.float32("nan")})
    assert read_operation(*unknown).arguments[1].fields == {"alt": None}
    with pytest.raises(ValueError, match="finite"):
        message_for("set", "a", "add", float("nan"))
    with pytest.raises(ValueError, match="x is NaN"):
        message_for("obstacle", "a", "report", report | {"x": float("nan")})

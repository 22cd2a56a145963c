import dataclasses
import json
import math
import time
from collections import ChainMap
from decimal import Decimal

import msgspec
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flockmq_agent.contract import messages
from flockmq_agent.contract.limits import PAYLOAD_BYTES_MAX, REASON_CHARACTERS_MAX
from flockmq_agent.contract.messages import (
    PayloadInvalid,
    SensorReading,
    decode,
    encode,
    encode_reading,
)
from flockmq_agent.contract.payloads.floor import FloorLayout, Landmark, Track, TrackReport
from flockmq_agent.contract.payloads.lesson import LabelMean
from flockmq_broker.topics.contract import TABLE
from tests.support.texts import CHARACTERS

AT_MS = 1_760_000_000_000
SHA256 = 64 * "a"

VALID = {
    "tracks": TrackReport(
        frame="hall",
        ttl_ms=2_500,
        period_ms=200.0,
        tracks=(Track("7-abc", "person", (1.0, 2.0), (0.5, 0.0), (0.1, 0.0, 0.1, 1.0)),),
    ),
    "landmark": Landmark(frame="hall", kind="pallet", position=(1.0, 2.0), error_m=0.1),
    "floor": FloorLayout(frame="hall", zones={"press": ((0.0, 0.0), (1.0, 0.0), (0.0, 1.0))}),
    "heartbeat": messages.Heartbeat(at_ms=AT_MS, incarnation=1, uptime_s=2.5, links=3, sequence=4),
    "status": messages.Status(state="lost", incarnation=1, refutation=0, at_ms=AT_MS, by="j-2"),
    "obstacle": messages.Obstacle(
        kind="stopped",
        state="present",
        approach="n",
        distance_m=12.5,
        version=1,
        at_ms=AT_MS,
        ttl_ms=60_000,
    ),
    "count": messages.Count(replicas={"1": (3, 1), "2": (0, 0)}),
    "task": messages.TaskSet(elements={"sweep": (("j-1:1", 2),)}, context={"j-1:1": 2}),
    "model": messages.SignedModel(
        manifest=messages.Model(site="town", name="forecast", version="1.0", counter=1)
    ),
    "model-status": messages.ModelStatus(
        name="forecast",
        version="1.0",
        manifest=SHA256,
        sha256=SHA256,
        state="active",
        reason="",
        running="1.0",
        refused={"lower counter": 2},
        at_ms=AT_MS,
    ),
    "resources": messages.Resources(
        cpu_percent=12.5, rss_mb=80.0, loop_lag_ms=0.2, temperature_c=None, at_ms=AT_MS
    ),
    "sensor": messages.JunctionReading(
        tick_s=7.0,
        phase=2,
        standing=(0, 1, 2, 3),
        vehicles=(4, 5, 6, 7),
        speed_mps=(1.5, 0.0, 3.0, 13.9),
        at_ms=AT_MS,
    ),
    "inference": messages.Inference(
        name="forecast",
        version="1.0",
        tick_s=7.0,
        horizon_s=30.0,
        forecast=(1.0, -0.5),
        latency_ms=1.2,
        state_age_ms=3.4,
        at_ms=AT_MS,
    ),
    "link": messages.Link(state="up", rtt_ms=None, at_ms=AT_MS),
    "outdone-count": messages.SupersededCount(replicas={"0": (5, 1)}),
    "hourly": messages.Hourly(from_ms=AT_MS, count=1391, noise=10.0),
    "alert": messages.Alert(
        rule="gas",
        device="j-1",
        name="cellar",
        state="on",
        id="gas-117309440000000001",
        value=12_000.5,
        by="j-2",
        at_ms=AT_MS,
    ),
    "lesson": messages.Lesson(
        space="5" * 64, labels={"drill": LabelMean(examples=12, mean=b"\x00\x38\x00\xb8")}
    ),
}

UNTYPED = {
    "call", "reply", "chunk", "bridge", "certificate", "revocation", "fleet-key", "local", "frame",
    "announcement", "other", "picture", "wanted", "commands", "setting", "device-setting", "outdone",
    "unconfirmed-setting", "retired-certificate"}  # fmt: skip
"""Topic classes whose payloads have their own decoders."""


def test_every_topic_class_has_a_type_or_is_listed_as_untyped():
    assert set(VALID) | UNTYPED == {row.name for row in TABLE}
    for name in UNTYPED:
        with pytest.raises(KeyError):
            decode(name, b"{}")


@pytest.mark.parametrize("name", VALID)
def test_round_trip(name):
    payload = encode(VALID[name])
    assert decode(name, payload) == VALID[name]
    assert encode(decode(name, payload)) == payload


def test_inference_may_have_any_finite_output():
    for value in (3_600_000.0, -3.4028234663852886e38):
        inference = msgspec.structs.replace(VALID["inference"], forecast=(value,))
        assert decode("inference", encode(inference)) == inference


@pytest.mark.parametrize("name", VALID)
def test_unknown_fields_are_ignored(name):
    fields = json.loads(encode(VALID[name])) | {"colour": {"of": ["the", 1]}}
    assert decode(name, json.dumps(fields).encode()) == VALID[name]


@pytest.mark.parametrize("name", sorted(set(VALID) - {"sensor"}))
def test_every_field_is_required(name):
    fields = json.loads(encode(VALID[name]))
    for field in fields.keys() - {"tracks", "zones"}:
        less = {key: value for key, value in fields.items() if key != field}
        with pytest.raises(PayloadInvalid, match=f"required field `{field}`"):
            decode(name, json.dumps(less).encode())


def _with(name, **changes):
    return json.dumps(json.loads(encode(VALID[name])) | changes).encode()


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        ("heartbeat", {"at_ms": -1}),
        ("heartbeat", {"at_ms": 2**47}),
        ("heartbeat", {"incarnation": 2**32}),
        ("heartbeat", {"sequence": 2**53}),
        ("heartbeat", {"links": True}),
        ("heartbeat", {"links": 1.0}),
        ("heartbeat", {"uptime_s": "1"}),
        ("heartbeat", {"uptime_s": math.nan}),
        ("heartbeat", {"uptime_s": math.inf}),
        ("status", {"state": "asleep"}),
        ("status", {"by": "J 2"}),
        ("status", {"by": "j-2\n"}),
        ("status", {"refutation": 2**24}),
        ("obstacle", {"kind": ""}),
        ("obstacle", {"kind": 33 * "k"}),
        ("obstacle", {"approach": 9 * "n"}),
        ("obstacle", {"distance_m": 10_001}),
        ("obstacle", {"distance_m": -math.inf}),
        ("obstacle", {"version": 2**53}),
        ("obstacle", {"version": -1}),
        ("obstacle", {"ttl_ms": 0}),
        ("obstacle", {"ttl_ms": 3_600_001}),
        ("obstacle", {"state": None}),
        ("count", {"replicas": {"01": [1, 1]}}),
        ("count", {"replicas": {"-1": [1, 1]}}),
        ("count", {"replicas": {"1\n": [1, 1]}}),
        ("count", {"replicas": {"1": [1]}}),
        ("count", {"replicas": {"1": [1, -1]}}),
        ("count", {"replicas": {str(number): [0, 0] for number in range(1_025)}}),
        ("task", {"elements": {"sweep": [["j-1:1", 3]]}}),
        ("task", {"elements": {"sweep": [["j-9:1", 1]]}}),
        ("task", {"elements": {"sweep": []}}),
        ("task", {"elements": {"": [["j-1:1", 1]]}}),
        ("task", {"context": {"j-1": 2}}),
        ("model", {"manifest": {}}),
        ("model", {"manifest": {"site": "a", "name": "b", "version": "c", "counter": 0}}),
        ("model", {"manifest": {"site": "a", "name": "B", "version": "c", "counter": 1}}),
        ("model", {"manifest": {"site": "a", "name": "b", "version": "", "counter": 1}}),
        ("model-status", {"refused": {"unsigned": -1}}),
        ("model-status", {"state": "ready"}),
        ("model-status", {"reason": 201 * "r"}),
        ("resources", {"temperature_c": 1_000}),
        ("sensor", {"standing": 9 * [1]}),
        ("sensor", {"standing": [0.5]}),
        ("sensor", {"speed_mps": [math.nan]}),
        ("sensor", {"phase": 256}),
        ("inference", {"forecast": 17 * [0.0]}),
        ("inference", {"forecast": [math.inf]}),
        ("inference", {"forecast": [10**400]}),
        ("link", {"rtt_ms": -1}),
        ("link", {"state": "lost"}),
    ],
)
def test_values_out_of_range_are_invalid(name, changes):
    with pytest.raises(PayloadInvalid) as caught:
        decode(name, _with(name, **changes))
    text = str(caught.value)
    assert text.startswith(f"{name}: ")
    assert "\n" not in text


@pytest.mark.parametrize("name", VALID)
@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"null",
        b"[]",
        b"{",
        b"42",
        b"\xff\xfe{}",
        b'{"colour": "\xff"}',
        b'{"colour": ' + 20_000 * b"[",
        20_000 * b'{"a":',
        b'{"at_ms": ' + 5_000 * b"9" + b"}",
        b'{"at_ms": NaN',
        b"{} {}",
        b'{"colour": "' + PAYLOAD_BYTES_MAX * b"c" + b'"}',
    ],
)
def test_bytes_that_are_not_a_message_are_invalid(name, payload):
    with pytest.raises(PayloadInvalid) as caught:
        decode(name, payload)
    assert len(str(caught.value)) <= REASON_CHARACTERS_MAX + 20


def test_non_finite_number_is_a_missing_value_in_a_reading_and_is_named_elsewhere():
    payload = b'{"a": NaN, "b": [Infinity, 2], "c": "NaN"}'
    assert decode("sensor", payload).values == {"a": None, "b": [None, 2], "c": "NaN"}
    with pytest.raises(PayloadInvalid, match="x_m is -Infinity"):
        decode("obstacle", b'{"x_m": -Infinity}')


def test_writer_of_an_invalid_message_gets_an_error():
    with pytest.raises(PayloadInvalid):
        encode(msgspec.structs.replace(VALID["obstacle"], ttl_ms=0))
    with pytest.raises(PayloadInvalid):
        encode(msgspec.structs.replace(VALID["inference"], forecast=(math.nan,)))


@given(st.sampled_from(sorted(VALID)), st.binary(max_size=200))
def test_any_bytes_decode_or_are_invalid(name, payload):
    try:
        message = decode(name, payload)
    except PayloadInvalid:
        return
    assert decode(name, encode(message)) == message


@given(st.data(), st.sampled_from(sorted(VALID)))
def test_any_valid_json_with_one_byte_changed_decodes_or_is_invalid(data, name):
    payload = bytearray(encode(VALID[name]))
    payload[data.draw(st.integers(0, len(payload) - 1))] = data.draw(st.integers(0, 255))
    try:
        message = decode(name, bytes(payload))
    except PayloadInvalid:
        return
    assert decode(name, encode(message)) == message


@pytest.mark.slow
@given(
    st.builds(
        messages.Obstacle,
        kind=st.text(CHARACTERS, min_size=1, max_size=32),
        state=st.sampled_from(["present", "gone"]),
        approach=st.text(CHARACTERS, max_size=8),
        distance_m=st.floats(0, 10_000),
        version=st.integers(0, 2**53 - 1),
        at_ms=st.integers(0, 2**47 - 1),
        ttl_ms=st.integers(1, 3_600_000),
    )
)
def test_any_obstacle_survives_a_round_trip(obstacle):
    assert decode("obstacle", encode(obstacle)) == obstacle


def test_obstacle_may_have_coordinates():
    payload = encode(VALID["obstacle"])
    assert not any(name in payload for name in (b'_m":null', b"x_m", b"frame"))
    placed = msgspec.structs.replace(
        VALID["obstacle"], x_m=np.float32(1.5), y_m=Decimal(-2), z_m=0.0, frame="map"
    )
    assert decode("obstacle", encode(placed)) == placed


@pytest.mark.parametrize("coordinate", [math.nan, -math.inf, np.float32("nan"), 1e9, "north"])
def test_obstacle_with_an_impossible_coordinate_is_refused(coordinate):
    with pytest.raises(PayloadInvalid, match=r"x_m|coordinate"):
        encode(msgspec.structs.replace(VALID["obstacle"], x_m=coordinate))


@dataclasses.dataclass
class Pose:
    x_m: float
    y_m: float


class Gas(msgspec.Struct):
    ppm: int


@pytest.mark.parametrize(
    ("reading", "values"),
    [
        ({"ppm": 12_000, "alarm": True}, {"ppm": 12_000, "alarm": True}),
        (Gas(12_000), {"ppm": 12_000}),
        (Pose(1.5, -2.0), {"x_m": 1.5, "y_m": -2.0}),
        (ChainMap({"pose": Pose(1, 2)}), {"pose": {"x_m": 1, "y_m": 2}}),
        ({"ppm": np.int64(12_000), "raw": np.float32([0.5, 1])}, {"ppm": 12_000, "raw": [0.5, 1]}),
        (
            {"half": np.float16(0.1), "f4": np.float32(21.1), "f8": np.float64(21.1)},
            {"half": 0.1, "f4": 21.1, "f8": 21.1},
        ),
        (
            {"celsius": Decimal("21.50"), "kwh": [Decimal("7.0")], "in": Pose(Decimal("1E+2"), 2)},
            {"celsius": 21.5, "kwh": [7], "in": {"x_m": 100, "y_m": 2}},
        ),
        (
            {"sim": 89490200000123456789, "most": 2**64 - 1},
            {"sim": "89490200000123456789", "most": 2**64 - 1},
        ),
        ({"at_ms": 1, "phase": "a", "name": "Küche"}, {"at_ms": 1, "phase": "a", "name": "Küche"}),
        ({}, {}),
    ],
)
def test_reading_may_have_any_fields(reading, values):
    message = decode("sensor", encode_reading(reading))
    assert isinstance(message, SensorReading)
    assert message.values == values


@pytest.mark.parametrize(
    ("reading", "reason"),
    [
        ((1, 2), "object"),
        (12_000, "object"),
        (None, "object"),
        ({"ppm": math.nan}, "ppm is NaN; write None"),
        ({"raw": np.float32([1, math.inf])}, r"raw\[1\] is infinity; write None"),
        ({"ppm": object()}, "object cannot be written as JSON"),
        ({"celsius": Decimal("NaN")}, "celsius is NaN; write None"),
        ({"celsius": b"21.5"}, r"b'21.5' is bytes, not text; add \.decode\(\)"),
        ({"text": "\ud800"}, "surrogates"),
        ({"text": "c" * PAYLOAD_BYTES_MAX}, "send at most"),
        (json.loads('{"a":' * 33 + "1" + "}" * 33), "nested deeper than 32 levels"),
    ],
)
def test_reading_that_is_no_usable_json_object_is_refused(reading, reason):
    with pytest.raises(PayloadInvalid, match=reason) as caught:
        encode_reading(reading)
    assert str(caught.value).startswith("sensor: ")


def test_reading_with_all_fields_of_a_junction_is_checked_as_one():
    fields = msgspec.structs.asdict(VALID["sensor"])
    assert decode("sensor", encode_reading(fields)) == VALID["sensor"]
    with pytest.raises(PayloadInvalid, match="phase"):
        encode_reading(fields | {"phase": 256})


COUNTS = st.integers(0, 2**53 - 1)


@given(st.dictionaries(st.integers(0, 2**32).map(str), st.tuples(COUNTS, COUNTS), max_size=20))
def test_any_count_survives_a_round_trip(replicas):
    message = messages.Count(replicas=replicas)
    assert decode("count", encode(message)) == message


@pytest.mark.parametrize("text", ["60000.0", "6e4", "6E+4"])
def test_whole_number_may_be_written_with_a_point(text):
    payload = encode(VALID["obstacle"]).replace(b":60000", b":" + text.encode())
    assert decode("obstacle", payload) == VALID["obstacle"]
    payload = encode(VALID["sensor"]).replace(b"[4,5,6,7]", b"[4.0,5e0,6.0,7]")
    assert decode("sensor", payload) == VALID["sensor"]


def test_fraction_for_a_whole_number_is_explained():
    payload = encode(VALID["obstacle"]).replace(b":60000", b":60000.5")
    with pytest.raises(PayloadInvalid, match=r"ttl_ms.*round it"):
        decode("obstacle", payload)


@pytest.mark.parametrize("name", ["obstacle", "sensor", "inference"])
def test_time_in_seconds_is_explained(name):
    for at_ms in (int(time.time()), 1 + time.time() // 1):
        with pytest.raises(PayloadInvalid, match="at_ms is in seconds; send milliseconds"):
            decode(name, _with(name, at_ms=at_ms))
    with pytest.raises(PayloadInvalid, match=r"at_ms.*; send milliseconds since 1970"):
        decode(name, _with(name, at_ms=time.time_ns()))


@pytest.mark.parametrize("now_s", [10, 1_700_000])
def test_device_with_a_clock_in_1970_can_write_its_times(monkeypatch, now_s):
    monkeypatch.setattr(time, "time", lambda: float(now_s))
    fields = msgspec.structs.replace(VALID["sensor"], at_ms=1_000 * now_s)
    assert decode("sensor", encode(fields)) == fields


def test_short_ttl_is_not_taken_for_a_time_in_seconds():
    assert decode("obstacle", _with("obstacle", ttl_ms=60)).ttl_ms == 60


def test_byte_order_mark_is_explained():
    with pytest.raises(PayloadInvalid, match="byte-order mark"):
        decode("obstacle", b"\xef\xbb\xbf" + encode(VALID["obstacle"]))

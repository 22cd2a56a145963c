"""`flockmq messages record` and `flockmq messages replay`, against a real broker."""

import asyncio
import gzip
import json
import signal

import pytest
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from flockmq.cli.commands.messages.record import record
from flockmq.cli.commands.messages.recording import HEADER, open_recording
from flockmq.cli.commands.messages.replay import due_times
from flockmq.cli.connection.connect import Target, connect, listen
from flockmq.cli.output.message_line import MessageLine, MessageProperties, encoded
from flockmq.testing import LocalFleet, until
from flockmq_agent.contract.errors import RecordingError
from flockmq_agent.world.summaries import earlier_messages
from tests.broker.server.clients.paho_client import values
from tests.support.paths import DATA
from tests.support.ports import closed_port
from tests.support.program import (
    DEADLINE_S,
    assert_one_line,
    broker,
    output_of,
    poll_until,
    run_cli,
    running,
)

STORED = DATA / "recordings" / "version-1.jsonl"
"""Written by the first release that records. Later releases must open it, so it never changes."""
FORBIDDEN = "flock/v1/town/heartbeat/other"
LINE = b'{"at_ms":1,"topic":"a","payload":"x","qos":1,"retained":false}\n'


@pytest.fixture(scope="module")
def target():
    with broker() as (_, port):
        yield Target("127.0.0.1", port)


def written(path, *lines):
    path.write_bytes(HEADER + b"\n" + b"".join(lines))
    return path


def payloads(path):
    """Return the payloads in a recording, and whether its end is missing."""
    with open_recording(path) as recording:
        return [message.content() for message in recording], recording.cut_off


async def received(target, topic_filter, count):
    """Return what a later subscriber gets: topic, payload, QoS, and the user properties."""
    async with listen(target) as client:
        await client.subscribe_all([topic_filter], 2)
        messages = [await anext(client.messages) for _ in range(count)]
    return [
        (str(m.topic), bytes(m.payload), m.qos, getattr(m.properties, "UserProperty", None))
        for m in messages
    ]


@pytest.mark.slow
def test_recorded_messages_are_published_again(target, tmp_path, capsys):
    path = tmp_path / "day.jsonl"
    by_me = encoded(MessageProperties(user=[("by", "me")]))

    async def story():
        recording = asyncio.create_task(record(target, path, ["r/#"], 4, None))
        async with connect(target) as client:
            while not path.exists():  # then it has subscribed
                await asyncio.sleep(0.01)
            await client.send("r/binary", b"\xff\x00", 2, retained=True, properties=by_me)
            await client.send("r/text", "größe".encode(), 1, retained=True)
            await client.send("r/plain", b"", 0, retained=False)
            await client.send("r/last", b"x", 1, retained=False)
        await recording

    asyncio.run(story())
    assert capsys.readouterr().out == f"saved 4 messages in {path}\n"
    assert [json.loads(line).get("retained") for line in path.read_text().splitlines()] == [
        None, True, True, False, False,
    ]  # fmt: skip
    shown = output_of(
        "messages", "replay", path, "-p", target.port, "--speed", "1000", "--prefix", "again"
    )
    assert shown == "published 4 messages\n"
    assert sorted(asyncio.run(received(target, "again/#", 2))) == [
        ("again/r/binary", b"\xff\x00", 2, [("by", "me")]),
        ("again/r/text", "größe".encode(), 1, None),
    ]


@pytest.mark.slow
def test_ctrl_c_ends_a_recording(target, tmp_path):
    path = tmp_path / "day.jsonl"
    output_of("pub", "-p", target.port, "c/kept", "x", "-r")
    with running("messages", "record", path, "c/#", "-p", target.port) as process:
        poll_until(
            lambda: path.exists() and path.read_bytes(),
            lambda data: data and data.count(b"\n") == 2,
        )
        process.send_signal(signal.SIGINT)
        assert process.communicate(timeout=DEADLINE_S) == (f"saved 1 message in {path}\n", "")
        assert process.returncode == 0
    assert payloads(path) == ([b"x"], False)


@pytest.mark.slow
def test_refused_messages_are_reported_and_left_out(target, tmp_path):
    refused = LINE.replace(b'"a"', f'"{FORBIDDEN}"'.encode()).replace(b'"qos":1', b'"qos":0')
    about_a_device = LINE.replace(b'"a"', b'"local/flockmq/device"')
    wildcard = LINE.replace(b'"a"', b'"a/+"')
    path = written(tmp_path / "day", refused, LINE, about_a_device, wildcard, LINE)
    told = run_cli("messages", "replay", path, "-p", target.port)
    assert told.code == 1
    assert told.out == (
        f"published 2 messages\n3 messages refused, first {FORBIDDEN}: not authorized (0x87)\n"
    )


@pytest.mark.slow
def test_pose_is_replayed_for_a_test_device(target, tmp_path):
    pose = {"topic": "cart/pose", "payload": '{"x_m": 1, "y_m": 2, "heading_deg": 0}'}
    path = written(tmp_path / "cart", json.dumps(json.loads(LINE) | pose).encode() + b"\n")
    assert (
        output_of("messages", "replay", path, "-p", target.port, "--live")
        == "published 1 message\n"
    )


@pytest.mark.slow
def test_live_data_is_published_only_below_a_prefix(target, tmp_path):
    def line(topic, payload="1", **more):
        return (
            json.dumps(json.loads(LINE) | {"topic": topic, "payload": payload} | more).encode()
            + b"\n"
        )

    path = written(
        tmp_path / "shift",
        line("r1/speed"),  # a fallback, which has no lease
        line(
            "r1/speed",
            properties={"expiry_s": 1, "user": [["lease", "0000480 000000006439671 0.2"]]},
        ),
        line("r2/speed"),
        line("flock/v1/home/resources/r2", '{"commands": [{"topic": "r2/speed"}]}'),
        line("flock/v1/home/sensor/r1/pose", '{"x_m": 1, "y_m": 2, "heading_deg": 0}'),
        line("flock/v1/home/tracks/r1/lidar"),
        line("flock/v1/home/inference/r1/drive"),
        line("local/flockmq/scan/lidar", "[]"),
        line("local/flockmq/release"),
        line("flat", properties={"user": [["lease", "a year"]]}),
    )
    replay = "messages", "replay", path, "-p", target.port
    shown = run_cli(*replay).out.splitlines()
    assert output_of(*replay, "--prefix", "lab") == "published 10 messages\n"
    assert shown[:5] == [
        "published 1 message",
        "skipped 3 commands, first r1/speed",
        "skipped 1 pose, first flock/v1/home/sensor/r1/pose",
        "skipped 1 floor report, first flock/v1/home/tracks/r1/lidar",
        "skipped 1 result, first flock/v1/home/inference/r1/drive",
    ]
    assert shown[-1].startswith("3 messages refused")


@pytest.mark.slow
@pytest.mark.parametrize(("has_robot", "is_large"), [(True, False), (True, True), (False, False)])
async def test_no_message_is_replayed_into_a_fleet_with_a_robot(
    tmp_path, monkeypatch, has_robot, is_large
):
    if is_large:  # the device cannot list its fleet in one message
        monkeypatch.setattr(earlier_messages, "PAYLOAD_BYTES_MAX", 0)
    path = written(tmp_path / "sonar", LINE)
    command = {"topic": "speed", "input": {"nearest": []}, "curve": [[1, 0], [4, 1]], "fallback": 0}
    tables = {"floor": {"pose": [0, 0, 0]}, "command": [command]} if has_robot else {}
    async with LocalFleet() as fleet:
        desk = await fleet.add_device({"device": "desk"})
        await fleet.add_device({"device": "r3"} | tables)
        await until(lambda: desk.world.resources("r3"), "the other device")
        told = await asyncio.to_thread(run_cli, "messages", "replay", path, "-p", desk.port)
    if has_robot:
        assert_one_line(told, "add --prefix")
    else:
        assert told.out == "published 1 message\n"


@pytest.mark.slow
def test_gap_is_reported_and_not_published(target, tmp_path):
    mark = {"at_ms": 2001, "topic": "local/flockmq/gap", "payload": '{"from_ms": 1, "why": "slow"}'}
    path = written(tmp_path / "day", LINE, json.dumps(json.loads(LINE) | mark).encode() + b"\n")
    assert output_of("messages", "replay", path, "-p", target.port) == (
        f"published 1 message\nwarning: {path} is missing messages from 0.0 to 2.0 s: slow\n"
    )


def test_messages_keep_their_distance_in_time(tmp_path):
    late = LINE.replace(b'"at_ms":1', b'"at_ms":200001')
    with open_recording(written(tmp_path / "day", LINE, late, LINE)) as recording:
        assert [due_s for due_s, _ in due_times(recording.parts(), speed=2)] == [0, 100, 0]


def test_joined_recordings_are_replayed_one_right_after_the_other():
    parts = [
        [MessageLine(start_ms + at_ms, "a", "", 0, retained=False) for at_ms in (0, 1_000)]
        for start_ms in (5_000, 86_400_000, 0)
    ]
    assert [due_s for due_s, _ in due_times(parts, speed=1)] == [0, 1, 1, 2, 2, 3]


def test_stored_recording_opens():
    with open_recording(STORED) as recording:
        first, second = recording
    assert (first.at_ms, first.topic, first.content()) == (1_797_781_200_000, "home/lamp", b"on")
    assert (first.qos, first.retained, first.properties) == (1, True, None)
    assert (second.content(), second.qos, second.retained) == (b"\xff\x00", 2, False)
    sent = Properties(PacketTypes.PUBLISH)
    sent.unpack(encoded(second.properties))
    assert values(sent) == {
        "PayloadFormatIndicator": 0, "MessageExpiryInterval": 60, "ContentType": "image/x",
        "ResponseTopic": "home/answer", "CorrelationData": b"\0\1", "UserProperty": [("by", "me")],
    }  # fmt: skip


@pytest.mark.parametrize(
    ("change", "cut_off"),
    [
        (lambda data: data, False),
        (lambda data: data.rstrip(b"\n"), False),
        (lambda data: b"\xef\xbb\xbf" + data.replace(b"\n", b"\r\n") + b"\r\n", False),
        (gzip.compress, False),
        (lambda data: data + LINE[:30], True),
        (lambda data: data + '{"at_ms":1,"topic":"ö'.encode()[:-1], True),
        (lambda data: gzip.compress(data + LINE[:30]), True),
        (lambda data: gzip.compress(data)[:-4], True),
    ],
)
def test_recording_opens_however_it_was_saved(tmp_path, change, cut_off):
    path = written(tmp_path / "day", LINE, LINE)
    path.write_bytes(change(path.read_bytes()))
    assert payloads(path) == ([b"x", b"x"], cut_off)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "it is empty"),
        (LINE, "its first line is not the header of a file created by `flockmq messages record`"),
        (b"\x00\xff", "its first line is not"),
        (HEADER.decode().encode("utf-16"), "UTF-16 text; save it as UTF-8"),
        (HEADER.replace(b":1", b":3"), "has version 3 of the format; update flockmq"),
        (HEADER + b"\n{}\n" + LINE, "line 2 is not a message: .*at_ms"),
        (HEADER + b"\n" + LINE.replace(b'"x"', b'"x","encoding":"base64"'), "line 2 is not"),
        (HEADER + b"\n" + b"x" * 7_000_000, "line 2 is too long"),
        (
            gzip.compress(HEADER + b"\n" + LINE)[:-8] + bytes(8),
            "compressed data is damaged at line 3",
        ),
    ],
)
def test_unusable_recording_is_refused_with_the_cause(tmp_path, data, reason):
    (tmp_path / "day").write_bytes(data)
    with pytest.raises(RecordingError, match=reason):
        payloads(tmp_path / "day")


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("messages", "replay", "missing"), "missing cannot be read: No such file"),
        (("messages", "replay", "."), "cannot be read: Is a directory"),
        (("messages", "replay", "day", "--prefix", "a/#"), "has a wildcard"),
        (("messages", "replay", "day"), "no MQTT broker answers"),
        (("messages", "record", "new"), "no MQTT broker answers"),
    ],
)
def test_unusable_arguments_are_a_one_line_error(tmp_path, arguments, reason):
    written(tmp_path / "day", LINE)
    with closed_port() as port:
        told = run_cli(*arguments, "-p", port, cwd=tmp_path)
    assert_one_line(told, reason)
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize(("name", "reason"), [("day", "already exists"), ("a/b", "cannot be wr")])
def test_recording_needs_a_new_file(target, tmp_path, name, reason):
    path = written(tmp_path / "day", LINE)
    assert_one_line(run_cli("messages", "record", name, "-p", target.port, cwd=tmp_path), reason)
    assert payloads(path) == ([b"x"], False)

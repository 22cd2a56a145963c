"""What a recording lacks, as its readers and the recorder work it out."""

import json
from types import SimpleNamespace

import msgspec
import pytest

from flockmq.cli.commands.messages import gaps, timeline
from flockmq.cli.commands.messages.recording import HEADER, open_recording
from flockmq.cli.commands.messages.recording_writer import RecordingWriter
from flockmq.cli.commands.messages.timeline import Timeline, gap_line
from flockmq.cli.output.message_line import MessageLine
from flockmq_agent.contract.limits import AT_MS_MAX
from flockmq_agent.contract.recording import CAMERA_TOPIC, PICTURE_TOPIC, PictureRequest

START_MS = 1_800_000_000_000
NONE = "the device sent none"
SLOW = "the camera's rate fell far below its earlier 20 frames a second"


def line(at_ms, topic="stick", payload=""):
    return MessageLine(START_MS + at_ms, topic, payload, 0, retained=False)


def frames(from_ms, to_ms, every_ms=50):
    return [line(at_ms, PICTURE_TOPIC) for at_ms in range(from_ms, to_ms + 1, every_ms)]


def camera(at_ms, problem="", **more):
    return [line(at_ms, CAMERA_TOPIC, json.dumps({"problem": problem, **more}))]


def recorded(path, lines, end_ms=20_000):
    writer = RecordingWriter(path, START_MS, PictureRequest(), None)
    for each in lines:
        writer.write(each)
    if end_ms is not None:
        writer.finish(START_MS + end_ms)
    writer.close()
    return path


def read(path):
    with open_recording(path) as recording:
        list(recording)
    return [msgspec.structs.astuple(gap) for gap in recording.gaps], recording.warnings()


CASES = {
    "complete": (frames(0, 20_000), []),
    "the camera opens": (frames(3_000, 20_000), []),
    "a few skipped frames": (frames(0, 5_000) + frames(5_300, 20_000), []),
    "slower than its limit": (camera(0, interval_ms=50) + frames(0, 20_000, 2_000), []),
    "rare frames": (camera(0, interval_ms=8_000) + frames(0, 20_000, 8_000), []),
    "rare objects": (camera(0, is_regular=False) + frames(9_000, 9_200), []),
    "a pause": (frames(0, 5_000) + frames(6_000, 20_000), [("frames", 5, 6, NONE)]),
    "a late start": (frames(7_000, 20_000), [("frames", 0, 7, NONE)]),
    "slows down for a while": (
        camera(0, interval_ms=50) + frames(0, 5_000) + frames(5_250, 10_000, 250) + frames(10_050, 20_000),
        [("rate", 5, 10.25, SLOW)],
    ),
    "slows down until the end": (
        camera(0, interval_ms=50) + frames(0, 5_000) + frames(5_250, 20_000, 250), [("rate", 5, 20, SLOW)],
    ),
    "half the rate": (camera(0, interval_ms=50) + frames(0, 5_000) + frames(5_100, 20_000, 100), []),
    "fails until the end": (
        frames(0, 3_000) + camera(4_000, "silent"), [("frames", 3, 20, "silent")],
    ),
    "dark from the start": (
        camera(10, "dark") + frames(50, 1_950) + camera(2_000) + frames(2_000, 20_000),
        [("frames", 0, 2, "dark")],
    ),
    "frozen before it is noticed": (
        frames(0, 6_400) + camera(6_400, "frozen", unnoticed_ms=1_400) + frames(6_450, 20_000),
        [("frames", 5, 20, "frozen")],
    ),
    "objects of a dark camera": (
        camera(0, is_regular=False) + camera(4_000, "dark", is_regular=False) + camera(6_000, is_regular=False),
        [("frames", 4, 6, "dark")],
    ),
    "lost messages": (
        [*frames(0, 5_000), gap_line(START_MS + 5_000, START_MS + 9_000, "slow"), *frames(9_050, 20_000)],
        [("messages", 5, 9, "slow")],
    ),
    "unreadable marks": (
        [line(0, gaps.GAP_TOPIC, "["), line(0, CAMERA_TOPIC, "7"), *frames(0, 20_000)], [],
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", CASES)
def test_readers_report_the_gaps_of_the_recorders_summary(tmp_path, capsys, case):
    lines, expected = CASES[case]
    found, warnings = read(recorded(tmp_path / "drive", lines))
    assert found == expected
    assert len(warnings) == len(expected)
    assert capsys.readouterr().out.partition("these include")[2].splitlines()[1:] == warnings


def test_recorder_warns_once_while_the_camera_is_slow(tmp_path, capsys):
    writer = RecordingWriter(tmp_path / "drive", START_MS, PictureRequest(), None)
    for each in camera(0, interval_ms=50) + frames(0, 5_000) + frames(5_250, 9_000, 250):
        writer.write(each)
        writer.check_frames(each.at_ms)
    assert capsys.readouterr().out == f"warning: too few frames since 5.0 s: {SLOW}\n"
    writer.close()


def test_many_gaps_are_summed_up(tmp_path):
    lines = [
        each for second in range(0, 60, 2) for each in frames(1000 * second, 1000 * second + 1000)
    ]
    warnings = read(recorded(tmp_path / "drive", lines, 59_000))[1]
    assert warnings[0].endswith(f"drive has no usable frames from 1.0 to 2.0 s: {NONE}")
    assert warnings[10:] == [f"warning: {tmp_path}/drive has 19 more gaps, with 19.0 s in total"]


def test_recording_of_an_earlier_release_has_gaps_but_no_missing_end(tmp_path):
    lines = [*frames(0, 2_000), line(9_000)]
    (tmp_path / "old").write_bytes(b"\n".join([HEADER, *map(msgspec.json.encode, lines)]))
    found, warnings = read(tmp_path / "old")
    assert (found, len(warnings)) == ([("frames", 2, 9, NONE)], 1)


def test_missing_end_is_seen_even_at_the_end_of_a_line(tmp_path):
    killed = recorded(tmp_path / "killed", frames(0, 2_000), None)
    copy = recorded(tmp_path / "copy", frames(0, 20_000))
    copy.write_text("".join(copy.read_text().splitlines(keepends=True)[:101]))
    assert read(killed)[1] == [
        f"warning: the end of {killed} is missing; the recording was interrupted there"
    ]
    assert read(copy)[1] == [
        f"warning: the end of {copy} is missing, or lines were removed; it has only 100 of its 401 messages"
    ]


@pytest.mark.parametrize(("cut", "cut_off"), [(0, False), (1, False), (20, True)])
def test_joined_recordings_are_judged_one_by_one(tmp_path, cut, cut_off):
    data = recorded(tmp_path / "one", frames(0, 100), 100).read_bytes()
    (tmp_path / "both").write_bytes(data[: len(data) - cut] + data)
    with open_recording(tmp_path / "both") as recording:
        parts = [(len(list(part)), recording.cut_off) for part in recording.parts()]
    assert parts == [(3 - cut_off, cut_off), (3, False)]


class Link:
    """Feeds a timeline. The device's clock is far from the recorder's."""

    def __init__(self):
        self.timeline = Timeline(1000 * START_MS, has_pictures=True)
        self.tick(0, 0)

    def arrive(self, at_ms, topic, *stamps_ms, qos=0, payload=b""):
        user = [("flockmq-us", str(77_000_000 + 1000 * each)) for each in stamps_ms]
        properties = SimpleNamespace(UserProperty=user) if user else None
        message = SimpleNamespace(
            topic=topic, payload=payload, qos=qos, retain=False, properties=properties
        )
        self.timeline.add(message, 1000 * (START_MS + at_ms))

    def tick(self, at_ms, sent_ms, lanes=(0, 2)):
        for qos in lanes:
            self.arrive(at_ms, "local/flockmq/clock", sent_ms, qos=qos)

    def due(self, end_ms=AT_MS_MAX):
        lines = list(self.timeline.due(end_ms))
        assert not any(each.properties for each in lines)
        return [(each.topic, each.at_ms - START_MS) for each in lines]


def test_late_messages_keep_their_time_and_frames_their_place_among_the_labels():
    link = Link()
    link.arrive(400, "overtakes", 300, qos=1)
    link.tick(2_100, 2_000, lanes=[2])
    link.arrive(3_000, "left", 100)
    link.arrive(3_000, "right", 200)
    link.arrive(4_000, PICTURE_TOPIC, 150, 230)
    assert link.due() == []
    link.tick(4_500, 2_000, lanes=[0])
    assert link.due() == [("left", 100), (PICTURE_TOPIC, 150), ("right", 200), ("overtakes", 300)]


@pytest.mark.parametrize("delay_ms", [2_500, 5_000])
def test_frames_of_a_camera_with_a_long_delay_keep_their_place_among_the_labels(delay_ms):
    link, lines = Link(), []
    for at_ms in range(500, 20_000, 500):
        link.arrive(at_ms, "stick", at_ms)
        link.arrive(at_ms, PICTURE_TOPIC, at_ms - delay_ms, at_ms)
        link.tick(at_ms, at_ms)
        lines += link.due()
    times_ms = [at_ms for _, at_ms in lines]
    assert times_ms == sorted(times_ms)
    assert (PICTURE_TOPIC, 10_000) in lines


def test_dropped_messages_are_marked_up_to_the_end_of_the_recording():
    link = Link()
    link.arrive(100, "before", 100)
    link.arrive(3_000, "local/flockmq/clock", payload=b"lost")
    link.arrive(3_000, "after", 2_000)
    link.tick(4_000, 3_500)
    before, mark = link.timeline.due(START_MS + 1_500)
    assert (before.topic, mark.at_ms) == ("before", START_MS + 1_500)
    assert json.loads(mark.payload)["from_ms"] == START_MS + 100


def test_loss_in_the_delivery_log_is_marked():
    link = Link()
    link.arrive(100, "before", 100, qos=1)
    link.arrive(3_000, "local/flockmq/clock", 2_000, qos=1, payload=b"lost")
    link.arrive(3_000, "after", 2_000, qos=1)
    link.tick(4_000, 3_500)
    before, mark, after = link.timeline.due(AT_MS_MAX)
    assert (before.topic, mark.at_ms, after.topic) == ("before", START_MS + 2_000, "after")
    assert json.loads(mark.payload)["from_ms"] == START_MS + 100


@pytest.mark.parametrize("rate", [0.9999, 1.0001])
def test_drift_of_a_day_is_no_backlog(rate):
    link = Link()
    for at_ms in range(0, 86_400_001, 600_000):
        link.tick(at_ms, round(at_ms * rate))
    assert link.timeline.whole_ms(0) - START_MS == pytest.approx(86_400_000, abs=2)


def test_backlog_without_ticks_is_written_while_it_arrives():
    link = Link()
    link.tick(20_000, 20_000, lanes=[0])
    for sent_ms in 100, 9_000:
        link.arrive(20_000, "logged", sent_ms, qos=1)
    assert link.due() == [("logged", 100)]


def test_messages_of_one_queue_keep_their_order():
    link = Link()
    link.arrive(200, "first", 101, qos=1)
    link.arrive(200, "second", 100, qos=1)
    link.tick(2_000, 2_000)
    assert link.due() == [("first", 101), ("second", 101)]


def test_held_messages_are_bounded(monkeypatch):
    monkeypatch.setattr(timeline, "HELD_BYTES_MAX", 15_000)
    link = Link()
    for at_ms in 1, 2, 3:
        link.arrive(at_ms, "large", at_ms, payload=b"x" * 10_000)
    assert link.due() == [("large", 1), ("large", 2)]

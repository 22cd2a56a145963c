"""`flockmq model try` on a recording of a real device: its pictures, its first seconds, and a user's labels."""

import asyncio
import json
from base64 import b64encode

import msgspec
import numpy as np
import pytest

from flockmq.cli.commands.messages.recording import HEADER
from flockmq.cli.commands.model.recording_start import PAUSE_MS
from flockmq.cli.output.message_line import MessageLine
from flockmq_agent.contract.local_topics import AGENTS_TOPIC, STATUS_TOPIC, STOP_TOPIC
from flockmq_agent.contract.recording import NEWEST_TOPIC, PICTURE_TOPIC
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL, Workbench
from tests.agent.world.floor_messages import scan, thing
from tests.features.cameras.scripted import film
from tests.support.program import assert_one_line, run_cli
from tests.support.waiting import until

cv2 = pytest.importorskip("cv2")

MEANS = kinds.colour_means([1, 4, 6, 3], [1, 2])
MEANS_OF_PLANES = kinds.colour_means([1, 3, 4, 6], [2, 3])
ON_TOPIC = 'inputs.input = { pictures = "local/photo", crop = [0.5, 0, 1, 1] }'
CAMERA = 'inputs.input = { camera = "film.avi", crop = [0.5, 0, 1, 1], frames_per_s = 50 }'
STICK = "--label", "steering=sensor/{device}/stick/steering"
NOISE = np.random.default_rng(1).integers(0, 256, (3, 40, 64, 3), np.uint8)


class Drive(Workbench):
    """Records a device, and tries the recording."""

    def lines(self, name="drive"):
        file = self.folder / name
        text = file.read_text() if file.exists() else ""
        return [json.loads(line) for line in text.split("\n")[:-1]]

    def count(self, topic):
        return sum(line.get("topic") == topic for line in self.lines())

    def start_has_ended(self, pi):
        """Until a pause, newly retained topics extend the recording's start, in which no model runs."""
        pi.device.node.publish_nowait("local/filler", b"")
        lines = self.lines()[1:]
        first_ms = {line["topic"]: line["at_ms"] for line in lines[::-1] if line["retained"]}
        return lines[-1]["at_ms"] > max(first_ms.values()) + PAUSE_MS

    async def record(self, pi, act, *options):
        """Record until `act` has returned. The recorder then ends at its --count."""
        words = "messages", "record", self.folder / "drive", "--port", pi.device.port, "-C", 2000
        recorder = asyncio.create_task(asyncio.to_thread(run_cli, *words, *options))
        await until(lambda: len(self.lines()) > 1 or recorder.done(), "the recording")
        await until(lambda: "#" in options or self.count(NEWEST_TOPIC), "the earlier messages")
        await until(lambda: self.start_has_ended(pi), "the end of the retained values")
        await act()
        for _ in range(2000):
            pi.device.node.publish_nowait("local/filler", b"")
        return await recorder

    def run(self, *words):
        (self.folder / "out").unlink(missing_ok=True)
        return run_cli("model", "try", *words, "--config", "pi.toml", "-o", "out", cwd=self.folder)

    def tried(self, *words):
        result = self.run(*words)
        assert result.code == 0, result.err
        return self.lines("out")


@pytest.fixture
def drive(tmp_path, call):
    film(tmp_path / "film.avi", list(NOISE))
    return Drive(tmp_path, call)


def scores(line):
    return line["outputs"][0]["scores"]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("model", "options", "shape", "axes"),
    [
        (MEANS, "--mean 1,2,3 --deviation 255", (4, 6, 3), (0, 1)),
        (MEANS_OF_PLANES, "--deviation 2", (3, 4, 6), (1, 2)),
        (MEANS, "--mean 1,20,90 --deviation 255 --channels bgr", (4, 6, 3), (0, 1)),
    ],
    ids=["channels last", "channels first", "BGR"],
)
async def test_pictures_on_a_topic_give_the_devices_results(drive, model, options, shape, axes):
    live = []

    async def act():
        for picture in NOISE:
            await pi.device.node.publish("local/photo", cv2.imencode(".jpg", picture)[1].tobytes())
            live.append((await pi.results(1))[0]["outputs"]["scores"])
        await pi.device.node.publish("local/photo", b"no picture")

    async with drive.device(MODEL + ON_TOPIC) as pi:
        await pi.publish(drive.version(model, options))
        await drive.record(pi, act)
    *results, refused = drive.tried("m-1", "drive")
    assert np.allclose([scores(line) for line in results], live, rtol=1e-6)
    assert "is not a JPEG or PNG file" in refused["problems"][0]

    exported = [np.array(line["inputs"]["input"]) for line in drive.tried("drive")]
    assert {picture.shape for picture in exported} == {shape}
    assert np.allclose([[picture.mean(axes)] for picture in exported], live, rtol=1e-5)
    resized = drive.tried("drive", "--size", 10, 8, "--deviation", 255)[0]["inputs"]["input"]
    assert np.shape(resized) == (8, 10, 3)
    assert 0.5 < np.max(resized) <= 1
    assert_one_line(drive.run("drive", "--mean", 0), "without --deviation")


@pytest.mark.long
async def test_export_before_the_first_version_has_the_pictures_that_this_version_will_get(drive):
    async def act():
        await until(lambda: drive.count(PICTURE_TOPIC) > 4, "pictures")

    async with drive.device(MODEL + CAMERA) as pi:
        pi.send({"steering": 0.25}, sensor="stick")
        assert "these include" in (await drive.record(pi, act, "--pictures", "--size", 6, 4)).out
        await pi.publish(drive.version(MEANS, "--deviation 255"))
        live = [result["outputs"]["scores"][0] for result in await pi.results(20)]
    lines = drive.tried("drive", "--deviation", 255, *STICK)
    assert len(lines) == drive.count(PICTURE_TOPIC)
    for line in lines:
        means = np.mean(line["inputs"]["input"], (0, 1))
        assert np.isclose(means, live, rtol=1e-5).all(axis=1).any()
        assert line["labels"] == {"steering": 0.25}
    for line in drive.tried("m-1", "drive"):
        assert scores(line)[0] in live
    assert "are resized again" in drive.run("drive", "--size", 12, 8).out


@pytest.mark.long
async def test_cameras_pictures_are_published_only_while_they_are_requested(drive, monkeypatch):
    async def five_runs():
        decided = pi.worker["inferences"]
        await until(lambda: pi.worker["inferences"] > decided + 5, "runs")

    async with drive.device(MODEL + CAMERA) as pi:
        await pi.publish(drive.version(MEANS, "--deviation 1"))
        await drive.record(pi, lambda: pi.results(5))
        assert not drive.count(PICTURE_TOPIC)
        assert_one_line(await asyncio.to_thread(drive.run, "drive"), "record with --pictures")
        assert not (drive.folder / "out").exists()

        (drive.folder / "drive").unlink()
        result = await drive.record(
            pi,
            lambda: until(lambda: drive.count(PICTURE_TOPIC), "a picture"),
            "--pictures",
            "--size",
            8,
            8,
        )
        assert "the running version asks for 6 x 4" in result.out

        for key in "rotate = 180", "masks = [[[0, 0], [1, 0], [1, 1]]]":
            text = (drive.folder / "pi.toml").read_text()
            (drive.folder / "pi.toml").write_text(text.replace("crop", f"{key}, crop"))
            assert_one_line(await asyncio.to_thread(drive.run, "drive"), f"now has {key[:6]}")
            assert not (drive.folder / "out").exists()
            (drive.folder / "pi.toml").write_text(text)

        await until(
            lambda: not pi.device.node.count_confidential_clients(PICTURE_TOPIC),
            "the recorder's end",
        )
        await five_runs()
        (drive.folder / "drive").unlink()
        await drive.record(pi, five_runs, "#", PICTURE_TOPIC)
        assert not drive.count(PICTURE_TOPIC)


@pytest.mark.long
async def test_pictures_of_a_recording_reach_no_other_subscriber(drive):
    async def act():
        await until(lambda: drive.count(PICTURE_TOPIC) > 2, "pictures")

    async with drive.device(MODEL + CAMERA) as pi:
        heard = []  # as by the page's topic tree, and by bridges
        pi.device.node.subscribe(heard.extend, prefixes=("local/",))
        words = "messages", "record", drive.folder / "other", "--port", pi.device.port, "-C", 2000
        other = asyncio.create_task(asyncio.to_thread(run_cli, *words))
        await until(lambda: len(drive.lines("other")) > 1, "the other recording")
        await drive.record(pi, act, "--pictures", "--size", 6, 4)
        await other
    assert PICTURE_TOPIC not in {line.get("topic") for line in drive.lines("other")}
    assert PICTURE_TOPIC not in {message.topic for message in heard}


@pytest.mark.slow
async def test_recorder_says_why_it_has_got_no_picture(drive):
    async with drive.device(MODEL + CAMERA) as pi:
        result = await drive.record(pi, lambda: asyncio.sleep(0), "--pictures")
    assert_one_line(result, "no frame has arrived; add --size WIDTH HEIGHT if no version runs")


@pytest.mark.slow
async def test_export_leaves_out_the_pictures_without_a_label(drive):
    async def act():
        for steering in (-1, None, "left"):
            pi.send({"steering": steering}, sensor="stick")
            await pi.device.node.publish("local/photo", cv2.imencode(".png", NOISE[0])[1].tobytes())
        await pi.device.node.publish("local/first-of-its-topic", b"1", retained=True)

    async with drive.device(MODEL + ON_TOPIC) as pi:
        await drive.record(pi, act)
    assert_one_line(drive.run("drive"), "add --size WIDTH HEIGHT")
    result = drive.run("drive", "--size", 32, 40, *STICK)
    assert "left out 1 run: the label steering has no current value" in result.out
    first, second = drive.lines("out")
    assert [first["labels"], second["labels"]] == [{"steering": -1}, {"steering": "left"}]
    assert first["inputs"]["input"] == NOISE[0][:, 32:, ::-1].tolist()
    for label, reason in ("steering", "write NAME=PATH"), ("a=sensor/+/stick/x", "several values"):
        assert_one_line(drive.run("drive", "--label", label), reason)


@pytest.mark.slow
async def test_blind_cars_pictures_are_not_exported(drive):
    async def show(picture):
        await pi.device.node.publish("local/photo", cv2.imencode(".png", picture)[1].tobytes())

    async def act():
        await show(NOISE[0])
        pi.device.node.publish_nowait(STOP_TOPIC, {"model": "the camera is frozen"})
        await show(NOISE[0])
        pi.device.node.publish_nowait(STOP_TOPIC, {"operator": "it is lunch time"})
        await show(NOISE[1])

    async with drive.device(MODEL + ON_TOPIC) as pi:
        await drive.record(pi, act)
    assert "left out 1 run: the camera is frozen" in drive.run("drive", "--size", 6, 4).out
    assert len(drive.lines("out")) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("top", "exported"), [('swarm = "."', [0.1, 0.5]), ("", [0.1, 0.5, 2, 5])])
def test_other_inputs_of_a_robot_do_not_repeat_its_last_picture(drive, top, exported):
    """Before the first version, the device does not say that its camera is blind."""
    png = b64encode(cv2.imencode(".png", NOISE[0])[1]).decode()
    cars = "flock/v1/home/sensor/pi/cars"
    lines = [
        MessageLine(1000, PICTURE_TOPIC, png, 0, retained=False, encoding="base64"),
        *(MessageLine(ms, cars, '{"n": 1}', 0, retained=False) for ms in (1100, 1500, 3000, 6000)),
    ]
    (drive.folder / "drive").write_bytes(b"\n".join([HEADER, *map(msgspec.json.encode, lines)]))
    inputs = f'{MODEL}{CAMERA}\ninputs.cars = "sensor/pi/cars/n"'
    (drive.folder / "rover.toml").write_text(inputs)
    (drive.folder / "pi.toml").write_text(f'device = "pi"\n{top or inputs}')
    assert [line["at_s"] for line in drive.tried("drive")] == exported


async def record_a_running_fleet(drive, inputs, *options):
    """Record two devices whose agents, readings, scan and count are all older than the recording."""

    async def act():
        pi.send({"x_m": 1, "y_m": 0, "heading_rad": 0}, sensor="pose")
        pi.send({"n": 1}, sensor="tick")

    def note_reports(batch):
        reports.update({message.topic: json.loads(message.payload) for message in batch})

    reports = {STATUS_TOPIC: {"peers": {}}, AGENTS_TOPIC: {}}
    floor = '[floor]\nframe = "hall"\npose = "pose"\n'
    tables = f'{floor}{MODEL}inputs.tick = "sensor/pi/tick/n"\ninputs.x = {inputs}'
    async with drive.device(tables) as pi, drive.device("", "other", beside=pi) as other:
        world = pi.device.world
        pi.device.node.subscribe(note_reports, prefixes=tuple(reports))
        for member, percent in (pi, 90), (other, 70):
            await member.device.heartbeat("Driver_1", timeout_s=3600)
            member.send({"percent": percent}, sensor="battery")
        await other.device.add_to_count("samples", 3)
        await until(
            lambda: (
                len((now := world.snapshot()).all_readings) == len(now.agents(0)) == 2
                and now.counts
                and now.peers
            ),
            "the fleet",
        )
        await until(
            lambda: reports[STATUS_TOPIC]["peers"].get("other") and len(reports[AGENTS_TOPIC]) == 2,
            "the fleet in the device's reports",
        )
        report = scan(thing(1, 5, 0), ttl_ms=60_000).payload
        await pi.device.publish("flock/v1/home/tracks/pi/door", report)
        await drive.record(pi, act, *options)


WHO_LIVES = (
    '"alive/agents/size", "alive/agents/has.other/Driver_1", "alive/devices/size", "count/samples"'
)


@pytest.mark.slow
async def test_first_line_has_the_state_from_before_the_recording(drive):
    await record_a_running_fleet(
        drive, f'[{WHO_LIVES}, "mean(sensor/+/battery/percent)", {{ nearest = 1, of = ["x"] }}]'
    )
    assert drive.tried("drive")[0]["inputs"]["x"] == [2, 1, 2, 3, 80, 4]


@pytest.mark.slow
async def test_recording_without_the_earlier_messages_gives_no_wrong_line(drive):
    await record_a_running_fleet(drive, f"[{WHO_LIVES}]", "#")
    assert not drive.count(NEWEST_TOPIC)
    assert drive.tried("drive")[0]["inputs"]["x"] == [2, 1, 2, 3]
    settings = drive.folder / "pi.toml"
    settings.write_text(
        settings.read_text().replace("count/samples", "sum(sensor/+/battery/percent, 0)")
    )
    assert_one_line(drive.run("drive"), "may depend on messages from before the recording")

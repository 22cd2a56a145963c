"""`flockmq messages record` at a real device, whose camera or link fails."""

import asyncio
import signal
import time
from contextlib import asynccontextmanager, suppress

import aiomqtt
import numpy as np
import pytest

from flockmq.cli.commands.messages import record as recorder
from flockmq.cli.commands.messages.recording import open_recording
from flockmq.features.cameras.capture.reader import SourceLost
from flockmq.features.cameras.model_pictures import part, recording
from flockmq_agent.contract.recording import PICTURE_TOPIC, RECORD_TOPIC
from tests.agent.inference.workbench import MODEL, Workbench
from tests.features.cameras.scripted import film
from tests.support import releases
from tests.support.program import PROGRAM, assert_one_line, device, run_cli
from tests.support.waiting import DEADLINE_S, until

cv2 = pytest.importorskip("cv2")
pytestmark = pytest.mark.slow

CAMERA = "inputs.input = { camera = 0, frames_per_s = 20 }"
PICTURES = "--pictures", "--size", 32, 24


class Camera:
    """Shows a noisy orange, until its `fault` is set."""

    period_s, aspect, whole, stamp_ns = 0, 1.0, None, None

    def __init__(self):
        self.fault, self._random = "", np.random.default_rng(1)

    def open(self, _source, width, height, **_):
        if self.fault == "silent":
            raise SourceLost("it is unplugged")
        self._shape = height, width, 3
        return self

    def grab(self):
        time.sleep(0.05)  # a real camera blocks until its next frame
        return self.fault != "silent"

    def picture(self):
        noise = self._random.integers(0, 1 if self.fault == "frozen" else 8, self._shape)
        return (noise + ((0, 0, 0) if self.fault == "dark" else (200, 100, 30))).astype(np.uint8)

    def close(self): ...


class Wifi:
    """A link that can stall and break."""

    def __init__(self, port):
        self._to, self._writers, self.flows = port, [], asyncio.Event()
        self.flows.set()

    async def accept(self, reader, writer):
        device_reader, device_writer = await asyncio.open_connection("127.0.0.1", self._to)
        self._writers += writer, device_writer
        await asyncio.gather(self._carry(reader, device_writer), self._carry(device_reader, writer))

    async def _carry(self, reader, writer):
        with suppress(ConnectionError):
            while (data := await reader.read(65536)) and await self.flows.wait():
                writer.write(data)
                await writer.drain()
        writer.close()

    def cut(self):
        while self._writers:
            self._writers.pop().transport.abort()
        self.flows.set()


class Recorder:
    """The command, in a process of its own."""

    def __init__(self, process, path):
        self.process, self.path, self.said = process, path, ""

    def lines(self, topic=PICTURE_TOPIC):
        if not self.path.exists() or not self.path.stat().st_size:
            return []
        with open_recording(self.path) as lines:
            return [line for line in lines if line.topic == topic]

    async def more_frames(self):
        count = len(self.lines())
        await until(lambda: len(self.lines()) > count + 3, "frames")

    async def says(self, text):
        async with asyncio.timeout(DEADLINE_S):
            while text not in self.said:
                line = await self.process.stdout.readline()
                assert line, self.said
                self.said += line.decode()

    async def exit(self, *, interrupt=True):
        """Return the summary, and the gaps that a reader finds."""
        if interrupt:
            self.process.send_signal(signal.SIGINT)
        self.said += (await asyncio.wait_for(self.process.communicate(), DEADLINE_S))[0].decode()
        assert "Traceback" not in self.said
        with open_recording(self.path) as lines:
            times = [line.at_ms for line in lines]
        assert times == sorted(times)
        assert not lines.cut_off
        assert all(warning in self.said for warning in lines.warnings())
        return [(gap.what, gap.why) for gap in lines.gaps]


@asynccontextmanager
async def recording_at(port, path, *options, env=None):
    words = map(str, ("messages", "record", path, "-p", port, *options))
    process = await asyncio.create_subprocess_exec(
        *PROGRAM, *words, env=env, cwd=path.parent,
        stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
    )  # fmt: skip
    try:
        yield Recorder(process, path)
    finally:
        if process.returncode is None:
            process.kill()
            await process.communicate()


@pytest.fixture
def camera(monkeypatch):
    camera = Camera()
    monkeypatch.setattr(part, "opener_for", lambda _: camera.open)
    return camera


@pytest.fixture
async def car(tmp_path, call, camera):
    async with Workbench(tmp_path, call).device(MODEL + CAMERA) as running:
        yield running.device


@pytest.fixture
async def wifi(car):
    link = Wifi(car.port)
    async with await asyncio.start_server(link.accept, "127.0.0.1", 0) as server:
        link.port = server.sockets[0].getsockname()[1]
        yield link
        link.cut()
        await asyncio.sleep(0)


def decoded(line):
    return cv2.imdecode(np.frombuffer(line.content(), np.uint8), cv2.IMREAD_COLOR)[..., ::-1]


@pytest.mark.long_cases
@pytest.mark.parametrize("fault", ["silent", "dark", "frozen"])
async def test_cameras_fault_is_told_during_the_drive_and_in_the_summary(
    car, camera, tmp_path, fault
):
    async with recording_at(car.port, tmp_path / "drive", *PICTURES) as drive:
        await drive.more_frames()
        camera.fault = fault
        await drive.says(f"the camera of inputs.input is {fault}")
        what, why = (await drive.exit())[-1]
    assert (what, fault in why, drive.process.returncode) == ("frames", True, 1)


async def test_backlog_is_fetched_with_its_own_times(car, wifi, tmp_path):
    async with recording_at(wifi.port, tmp_path / "drive", *PICTURES) as drive:
        await drive.more_frames()
        wifi.flows.clear()
        await car.node.publish("local/stick", b"first")
        await drive.says("s behind the device, and may lose messages; add --jpeg")
        await car.node.publish("local/stick", b"last")
        drive.process.send_signal(signal.SIGINT)
        await drive.says("fetching the last")
        wifi.flows.set()
        assert "messages" not in dict(await drive.exit(interrupt=False))
    first, last = (line.at_ms for line in drive.lines("local/stick"))
    assert last - first > 1_000, "both have arrived at once"
    assert len({line.at_ms for line in drive.lines() if first < line.at_ms < last}) > 5


async def test_second_ctrl_c_exits_and_says_what_is_missing(wifi, tmp_path):
    async with recording_at(wifi.port, tmp_path / "drive", *PICTURES) as drive:
        await drive.more_frames()
        wifi.flows.clear()
        await drive.says("behind the device")
        drive.process.send_signal(signal.SIGINT)
        await drive.says("fetching the last")
        assert (await drive.exit())[-1] == (
            "messages",
            "the recorder exited before it had fetched them",
        )


async def test_what_a_slow_link_loses_is_marked(car, wifi, tmp_path):
    async with recording_at(wifi.port, tmp_path / "drive", "local/scan") as drive:
        await until(drive.path.exists, "the subscription")
        wifi.flows.clear()
        for _ in range(60):
            await car.node.publish("local/scan", b"x" * 500_000, qos=0)
        wifi.flows.set()
        assert set(await drive.exit()) == {("messages", "the link to the device was too slow")}
    assert 0 < len(drive.lines("local/scan")) < 60


async def test_recording_goes_on_after_a_broken_connection(wifi, tmp_path):
    async with recording_at(wifi.port, tmp_path / "drive", *PICTURES) as drive:
        await drive.more_frames()
        wifi.cut()
        await drive.says("trying to reconnect")
        await drive.says("is missing messages from")
        await drive.more_frames()
        assert ("messages", "the connection to the device was broken") in await drive.exit()
    assert drive.process.returncode == 1


async def test_link_that_stays_silent_fails_the_recording_and_keeps_its_file(
    wifi, tmp_path, monkeypatch
):
    monkeypatch.setattr(recorder, "SILENCE_S", 1)
    monkeypatch.setattr(recorder, "RECONNECT_S", 0)
    monkeypatch.setattr("flockmq.cli.connection.connect.TIMEOUT_S", 2)
    drive = Recorder(None, tmp_path / "drive")
    words = "messages", "record", drive.path, "-p", wifi.port, *PICTURES
    command = asyncio.create_task(asyncio.to_thread(run_cli, *words))
    await drive.more_frames()
    wifi.flows.clear()
    result = await command
    assert (result.code, "has sent nothing for 1 s" in result.err) == (2, True)
    assert result.out.endswith("the connection to the device was broken\n")
    assert drive.lines()


async def test_jpeg_and_png_are_recorded_side_by_side(car, tmp_path):
    async with (
        recording_at(car.port, tmp_path / "png", *PICTURES) as png,
        recording_at(car.port, tmp_path / "jpeg", *PICTURES, "--jpeg") as jpeg,
    ):
        for drive in png, jpeg:
            await drive.more_frames()
        await asyncio.gather(png.exit(), jpeg.exit())
    for drive, start, version in (png, b"\x89PNG", 1), (jpeg, b"\xff\xd8", 2):
        assert all(line.content().startswith(start) for line in drive.lines())
        assert decoded(drive.lines()[0]).mean((0, 1)) == pytest.approx((203, 103, 33), abs=3)
        assert f'"version":{version}' in drive.path.read_text()[:50]


@pytest.mark.long_cases
@pytest.mark.parametrize("options", [(), ("--size", 16, 8), ("--jpeg", "--size", 16, 8)])
async def test_second_recorder_cannot_change_the_size_of_the_first(car, tmp_path, options):
    async with recording_at(car.port, tmp_path / "drive", *PICTURES) as first:
        await first.more_frames()
        words = "messages", "record", tmp_path / "next", "-p", car.port, "--pictures", *options
        assert_one_line(await asyncio.to_thread(run_cli, *words), "--size 32 24")
        await first.more_frames()
        await first.exit()
    assert {decoded(line).shape for line in first.lines()} == {(24, 32, 3)}


async def test_one_request_holds_until_its_recorder_has_gone(car):
    async with aiomqtt.Client("127.0.0.1", car.port) as client:
        await client.subscribe(PICTURE_TOPIC)
        await client.publish(RECORD_TOPIC, '{"size": [32, 24]}')
        async with asyncio.timeout(DEADLINE_S):
            for _ in range(80):  # four seconds of the camera
                await anext(client.messages)
    pictures = car._parts.require(part.ModelPicturesPart)
    await until(lambda: pictures._size() is None, "the end of the request")


@pytest.mark.long
async def test_jpeg_without_opencv_says_so_to_its_own_recorder(car, tmp_path, monkeypatch):
    monkeypatch.setattr(recording, "import_module", lambda _: __import__("no_opencv"))
    async with (
        recording_at(car.port, tmp_path / "png", *PICTURES) as png,
        recording_at(car.port, tmp_path / "drive", *PICTURES, "--jpeg") as drive,
    ):
        await drive.says("the device needs OpenCV for --jpeg")
        await png.more_frames()
        await png.exit()
    assert "OpenCV" not in png.said


@pytest.mark.long
async def test_recording_without_frames_is_renamed_and_the_next_have_their_own_size(car, tmp_path):
    words = "messages", "record", tmp_path / "drive", "-p", car.port, "--pictures", "--seconds", 1
    for kept in "drive.no-frames", "drive.no-frames-2":
        result = await asyncio.to_thread(run_cli, *words)
        assert_one_line(result, "add --size WIDTH HEIGHT")
        assert f"messages in {tmp_path / kept}\n" in result.out
        assert Recorder(None, tmp_path / kept).lines("local/flockmq/device")
    assert not (tmp_path / "drive").exists()
    async with recording_at(car.port, tmp_path / "drive", *PICTURES) as first:
        await first.more_frames()
        await first.exit()
    async with recording_at(car.port, tmp_path / "next", "--pictures", "--size", 16, 8) as second:
        await second.more_frames()
        await second.exit()
    assert {decoded(line).shape for line in first.lines()} == {(24, 32, 3)}
    assert {decoded(line).shape for line in second.lines()} == {(8, 16, 3)}
    assert "--size is not used" not in second.said


@pytest.mark.long
async def test_recorder_of_the_last_release_gets_frames(car, tmp_path):
    env = releases.environment(releases.LAST, tmp_path / "release")
    async with recording_at(car.port, tmp_path / "drive", *PICTURES, env=env) as drive:
        await drive.more_frames()
        await drive.exit()
    assert (drive.process.returncode, decoded(drive.lines()[0]).shape) == (0, (24, 32, 3))


@pytest.mark.long
async def test_device_of_the_last_release_is_recorded(tmp_path):
    env, config = (
        releases.environment(releases.LAST, tmp_path / "release"),
        tmp_path / "device.toml",
    )
    film(
        tmp_path / "film.avi",
        list(np.random.default_rng(1).integers(0, 256, (3, 40, 64, 3), np.uint8)),
    )
    model = MODEL + 'unsigned = true\ninputs.input = { camera = "film.avi" }'
    config.write_text(f'device = "old"\nstate = "state"\n[broker]\nport = 0\n{model}')
    with device(config, env=env, cwd=tmp_path) as (
        _,
        port,
        _,
    ):
        async with recording_at(port, tmp_path / "drive", *PICTURES, "--jpeg") as drive:
            await drive.more_frames()
            await drive.exit()
    assert drive.process.returncode == 0
    assert "no timestamps" not in drive.said

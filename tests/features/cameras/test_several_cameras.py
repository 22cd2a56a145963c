"""Several cameras with one model share its worker."""

import asyncio
import gc
import logging
import threading

import msgspec
import pytest

from flockmq.features.cameras.sensor import CameraSensor, Options
from flockmq_agent.contract.errors import SensorError
from tests.features.cameras.scripted import DETECTOR, GREEN, RED, Scripted, endless, scene
from tests.support.waiting import until

PICTURES = (scene((0, 0, RED)), scene((0, 0, RED), (3, 3, GREEN)), scene(), scene((2, 2, GREEN)))


def camera(picture, **more):
    def look():
        threading.Event().wait(0.004)
        return picture

    options = {"source": "http://192.0.2.40/", "model": str(DETECTOR), "frames_per_s": 240.0}
    options |= {"frames_min": 1} | more
    return CameraSensor(
        msgspec.convert(options, Options), Scripted(endless(look), endless(look)).open
    )


async def watch(sensor, seen):
    async for observation in sensor.observations():
        seen.append(len(observation.sightings))


def worker_of(sensor):
    return sensor._detector.file.runner._client.statistics()


@pytest.mark.slow
async def test_four_cameras_have_one_worker_which_ends_with_the_last():
    cameras = [camera(picture) for picture in PICTURES]
    seen = [[] for _ in cameras]
    tasks = [asyncio.create_task(watch(*each)) for each in zip(cameras, seen, strict=True)]
    await until(lambda: all(len(each) > 5 for each in seen), "pictures of all")
    assert [set(each) for each in seen] == [{1}, {2}, {0}, {1}]
    assert len({worker_of(each).worker_pid for each in cameras}) == 1
    for number, task in enumerate(tasks):
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        for others in seen[number + 1 :]:
            so_far = len(others)
            await until(lambda: len(others) > so_far + 3, "the others go on")  # noqa: B023 - awaited at once
    assert worker_of(cameras[0]).worker_pid is None
    again = asyncio.create_task(watch(cameras[0], seen[0]))
    so_far = len(seen[0])
    await until(lambda: len(seen[0]) > so_far, "it starts again")
    again.cancel()
    await asyncio.gather(again, return_exceptions=True)


async def test_log_tells_cameras_of_one_recorder_apart(caplog):
    with caplog.at_level(logging.INFO, "flockmq.features.cameras.capture.reader"):
        cameras = [camera(picture) for picture in PICTURES[:2]]
        for name, each in zip(("door", "yard"), cameras, strict=True):
            each.take_name(name)
        seen = [[], []]
        tasks = [asyncio.create_task(watch(*each)) for each in zip(cameras, seen, strict=True)]
        await until(lambda: all(seen), "pictures of both")
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
    assert sorted(record.getMessage() for record in caplog.records) == [
        "camera door (http://192.0.2.40) delivers frames",
        "camera yard (http://192.0.2.40) delivers frames",
    ]


def test_cameras_with_other_settings_have_their_own_worker():
    first, same, other = camera(PICTURES[0]), camera(PICTURES[0]), camera(PICTURES[0], mean=0)
    assert (
        first._detector.file.runner is same._detector.file.runner is not other._detector.file.runner
    )


# The ended loop leaves a worker's sockets open.
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_program_may_end_its_event_loop_before_its_cameras():
    first, second = camera(PICTURES[0]), camera(PICTURES[1])
    ended = asyncio.new_event_loop()
    ended.run_until_complete(first._detector.start())
    ended.close()

    async def story():
        seen = []
        watching = asyncio.create_task(watch(second, seen))
        await until(lambda: seen, "a picture")
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
        return seen[0]

    assert asyncio.run(story()) == 2
    gc.collect()  # now, since later tests do not ignore the warning


async def test_all_cameras_say_that_their_model_cannot_be_used(tmp_path):
    path = tmp_path / "broken.tflite"
    path.write_bytes(DETECTOR.read_bytes()[:-100])

    cameras = [camera(PICTURES[0], model=str(path)) for _ in range(2)]
    ended = await asyncio.gather(*(watch(each, []) for each in cameras), return_exceptions=True)
    assert [type(each) for each in ended] == [SensorError, SensorError]
    assert "cannot be used" in str(ended[1])


@pytest.mark.parametrize("stops_first", [0, 1])
async def test_camera_may_stop_while_the_model_starts(stops_first):
    cameras, seen = [camera(picture) for picture in PICTURES[:2]], [[], []]
    tasks = [asyncio.create_task(watch(*each)) for each in zip(cameras, seen, strict=True)]
    await asyncio.sleep(0)
    tasks.pop(stops_first).cancel()
    await until(lambda: seen[1 - stops_first], "a picture of the other")
    tasks[0].cancel()
    await asyncio.gather(*tasks, return_exceptions=True)

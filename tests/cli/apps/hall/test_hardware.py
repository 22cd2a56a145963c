"""The simulated sensors and drives as clients of a real broker."""

import asyncio

import pytest
from paho.mqtt.client import MQTT_ERR_CONN_LOST

import flockmq
from flockmq.cli.apps.demo.clients import keep_connected
from flockmq.cli.apps.hall.hardware import Hardware, speed_topic
from flockmq.cli.apps.hall.referee import Referee
from flockmq.cli.apps.hall.simulation import Hall
from flockmq.testing import until


async def test_drive_obeys_numbers_and_stops_when_its_device_is_gone():
    hall = Hall(1)
    robot, tasks = hall.robots["robot-1"], []
    try:
        async with flockmq.Node("robot-1", port=0) as node:
            await node.publish(speed_topic("robot-1"), "0.5", qos=1, retain=True)
            tasks.append(
                asyncio.create_task(Hardware(hall, {"robot-1": node.port}, Referee(hall)).run())
            )
            await until(lambda: robot.command_mps == 0.5, "the first command")
            for payload in ("fast", "", "0.75", "nan", "-1", "inf"):
                await node.publish(speed_topic("robot-1"), payload)
            await until(lambda: robot.command_mps == 0.75, "the second command")
            async with node.messages("flock/v1/hall/sensor/robot-1/pose") as poses:
                pose = (await anext(poses)).json()
            assert pose == {"x_m": 2, "y_m": 5, "heading_rad": 0, "battery": 80}
            assert robot.command_mps == 0.75
        await until(lambda: robot.command_mps == 0, "the stop")
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


@pytest.mark.slow
async def test_hardware_ends_whenever_it_is_cancelled():
    async with flockmq.Node("robot-1", port=0) as node:
        for turns in range(12):
            hall = Hall(1)
            scanned = asyncio.Event()
            hall.scan = lambda _, scanned=scanned: scanned.set() or []
            task = asyncio.create_task(Hardware(hall, {"robot-1": node.port}, Referee(hall)).run())
            await scanned.wait()
            for _ in range(turns):
                await asyncio.sleep(0)
            task.cancel()
            await until(task.done, f"the end after {turns} turns of the event loop")


async def test_connection_that_ends_just_after_a_publish_prints_no_traceback(caplog):
    has_lost = asyncio.Event()

    async def lose(client):
        client._client.publish("topic")
        client._client._loop_rc_handle(
            MQTT_ERR_CONN_LOST
        )  # as when it reads that its device was killed
        try:
            await anext(client.messages)
        finally:
            has_lost.set()

    async with flockmq.Node("robot-1", port=0) as node:
        task = asyncio.create_task(keep_connected(node.port, "hardware", lose))
        await has_lost.wait()
        task.cancel()
        await asyncio.wait([task])
    assert [each for each in caplog.records if each.name == "asyncio"] == []

"""A device whose database is damaged goes on with what can be read of it."""

import shutil
from random import Random
from types import SimpleNamespace

import pytest

from tests.broker.node.fleet import Listener, established, graph, start
from tests.broker.server.clients.harness import client
from tests.support.waiting import until


def damage(database):
    """Damage the page with the positions in the streams of other devices."""
    data = bytearray(database.read_bytes())
    at = data.index(b"other-device") // 4096 * 4096
    data[at : at + 4096] = b"\xa5" * 4096
    database.write_bytes(data)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_values_and_sessions_stay_and_old_messages_are_not_delivered_again(tmp_path):
    async with graph(tmp_path, [("b", "other-device")]) as nodes:
        b, other = nodes.values()
        await other.publish("from/other", b"1", qos=1)
        await other.publish("value", b"kept", qos=1, retained=True)
        await until(lambda: b.retained_value("value") == b"kept", "the value")
        async with client(SimpleNamespace(broker=b), "logger", clean=False) as logger:
            await logger.subscribe("from/#", 1)
        await until(lambda: not other.joining, "a device that knows what is old")
        await b.stop()
        damage(tmp_path / "b" / "mesh.sqlite")
        again = await start("b", tmp_path, [other])
        try:
            heard = Listener(again)
            assert again.retained_value("value") == b"kept"
            await until(lambda: "b" in established(other), "a link")
            await until(lambda: not again.joining, "the end of what counts as old")
            await other.publish("from/other", b"2", qos=1)
            await until(lambda: heard.payloads("from/other", rebuild=False), "a new message")
            assert heard.payloads("from/other", rebuild=False) == [b"2"]
            broker = SimpleNamespace(broker=again)
            async with client(broker, "logger", clean=False) as logger:
                assert logger.present
                assert (await logger.publish())[1:3] == ("from/other", b"2")
            await again.publish("from/b", b"3", qos=1)
            assert again.statistics().damaged_files
        finally:
            await again.stop()


@pytest.mark.slow
async def test_device_starts_whichever_bytes_are_wrong(tmp_path):
    node = await start("me", tmp_path)
    broker = SimpleNamespace(broker=node)
    for name in ("one", "two"):
        async with client(broker, name, clean=False) as subscriber:
            await subscriber.subscribe("home/#", 1)
    for number in range(60):
        await node.publish(f"home/{number}", b"x" * 50, qos=1, retained=number % 2 == 0)
    async with client(broker, "pump", will=("will", b"offline", 1, True)):
        await node.stop()
    data, choice = (tmp_path / "me" / "mesh.sqlite").read_bytes(), Random(1)
    for number in range(40):
        folder = tmp_path / str(number)
        shutil.copytree(tmp_path / "me", folder / "me")
        damaged = bytearray(data)
        for _ in range(choice.randrange(1, 30)):
            damaged[choice.randrange(100, len(data))] = choice.randrange(256)
        (folder / "me" / "mesh.sqlite").write_bytes(damaged)
        await (await start("me", folder)).stop()

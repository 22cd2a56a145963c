"""Devices are killed under load, and every acknowledged message arrives once and in order.

The relay keeps its log on disk. With a log in memory, killing first the relay and then the origin before another device
has a message would lose it, since the origin drops what its neighbour has.
"""

from random import Random

import pytest

from flockmq_broker.mesh.repair import repair
from tests.broker.node.child import GAP_TIMEOUT_AWAY_MS
from tests.broker.node.children import Child, ended
from tests.broker.node.fleet import Listener, established, start
from tests.support.waiting import until


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(repair, "GAP_TIMEOUT_AWAY_MS", GAP_TIMEOUT_AWAY_MS)


def numbers(listener, *, rebuild):
    return [int(payload) for payload in listener.payloads("t", rebuild=rebuild)]


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
async def test_killing_publisher_and_relay_loses_nothing_acknowledged(tmp_path, seed):
    random = Random(seed)

    c = await start("c", tmp_path)
    received = Listener(c)
    a, h = Child("a", tmp_path / "a"), Child("h", tmp_path / "h", "disk")
    async with ended(a, h):
        await h.boot(c)
        await a.boot(h)
        await until(lambda: established(c) == {"h"} and not c.joining, "a link")
        a.publish()
        for _ in range(6):
            enough = a.kept + random.randrange(1, 400)
            await until(lambda enough=enough: a.kept >= enough, "acknowledgements")
            if random.random() < 0.6:
                await a.kill()
                await a.boot(h)
                a.publish()
            else:
                await h.kill()
                await h.boot(c)
                a.tell(f"dial h {h.port}")
        await a.kill()
        await a.boot(h)
        await until(lambda: a.kept in numbers(received, rebuild=False), "the last acknowledged one")
        got = numbers(received, rebuild=False)
        assert got == sorted(set(got)), "twice, or out of order"
        assert set(range(a.kept + 1)) - a.doubtful <= set(got)
        assert max(got) <= a.tried
        assert c.statistics().gaps == 0
    await c.stop()


@pytest.mark.slow
async def test_relay_log_on_disk_survives_the_origin_and_a_restart(tmp_path):
    h, a = Child("h", tmp_path / "h", "disk"), Child("a", tmp_path / "a")
    async with ended(a, h):
        await h.boot()
        c = await start("c", tmp_path, [h])
        await a.boot(h)
        await until(lambda: established(c) == {"h"} and not c.joining, "a link")
        await c.stop()
        watcher = await start("d", tmp_path, [h])
        received = Listener(watcher)
        a.publish()
        await until(lambda: a.kept >= 100, "acknowledgements")
        await a.kill()
        await until(lambda: established(watcher) == {"h"}, "a link")
        await until(lambda: len(set(numbers(received, rebuild=None))) > 50, "what h relays")
        await watcher.stop()
        relayed = set(numbers(received, rebuild=None))
        await h.kill()
        await h.boot()
        c = await start("c", tmp_path, [h])
        late = Listener(c)
        await until(lambda: relayed <= set(numbers(late, rebuild=False)), "all that h relayed")
        got = numbers(late, rebuild=False)
        assert got == sorted(set(got))
        assert c.statistics().gaps == 0
        await c.stop()

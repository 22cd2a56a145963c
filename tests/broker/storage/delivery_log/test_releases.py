"""Backlogs over an upgrade from any release and the way back to the last, with kills."""

import pytest

from flockmq_broker.server.limits import Limits
from tests.broker.node import faithful
from tests.broker.node.faithful import Faithful
from tests.support.program import broker
from tests.support.releases import LAST, RELEASES, environment, old_broker
from tests.support.waiting import until

FULL = Limits().queue_messages_max


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
async def test_long_backlog_opens_whole_after_the_upgrade_and_on_the_way_back(
    tmp_path, monkeypatch, release
):
    monkeypatch.setattr(faithful, "WINDOW", 500)
    env, state = environment(release, tmp_path / release), tmp_path / "state"
    long = FULL if release == "0.1.0" else FULL + 500  # that release keeps no more
    away, pub = Faithful("away"), Faithful("pub")

    async def publish(port, count):
        await pub.connect(port)
        await pub.publish(count, 1)
        await until(lambda: pub.settled, "the acknowledgements")
        await pub.disconnect()

    async def receive(port, count):
        await away.connect(port)
        await until(lambda: len(set(away.received)) >= count, "the backlog")
        await away.disconnect()
        assert list(dict.fromkeys(away.received)) == [b"%d" % number for number in range(count)]

    with old_broker(env, state) as (process, port):
        await away.connect(port, ("t", 1))
        await away.disconnect()
        await publish(port, long)
        process.kill()
    with broker("--name", "old", "--state", state) as (process, port):
        await publish(port, 100)
    if release == LAST:
        with old_broker(env, state) as (process, port):
            await receive(port, long + 100)
            process.kill()
    with broker("--name", "old", "--state", state) as (process, port):
        await receive(port, long + 100)

"""The network of a `LocalSwarm`: datagrams, teams, delay and packet loss."""

import asyncio
import math
import shutil

import pytest

from flockmq import ConfigError
from flockmq.testing import LocalSwarm, run, until
from tests.project.docs.pages import edit
from tests.support.paths import ROOT

TEAM = ROOT / "deploy/team"


def gets_datagrams(swarm, rover, origin):
    return swarm.device(rover).report().get("datagrams", {}).get("origins", {}).get(origin) == ""


async def form_a_team(swarm):
    await until(lambda: all(swarm.device(name).node._mesh._team.hash for name in swarm.names))
    assert gets_datagrams(swarm, "r1", "r2")
    assert gets_datagrams(swarm, "r2", "r1")


@pytest.mark.long
def test_rovers_form_a_team_and_again_after_a_split_and_a_kill():
    async def story():
        async with LocalSwarm(TEAM, devices=2) as swarm:
            await swarm.publish_model(1)
            await form_a_team(swarm)
            swarm.cut("r2")
            await asyncio.sleep(3)
            assert not gets_datagrams(swarm, "r1", "r2")
            await swarm.heal()
            await form_a_team(swarm)
            await swarm.restart("r2")
            await form_a_team(swarm)

    run(story())


@pytest.mark.long
def test_datagrams_are_lost_as_often_as_asked():
    async def story():
        async with LocalSwarm(TEAM, devices=2, loss=0.3) as swarm:
            await swarm.publish_model(1)
            await until(lambda: gets_datagrams(swarm, "r1", "r2"))
            feed = swarm.device("r1").node.datagrams.receiver
            receive, numbers = feed.receive, []

            def note(origin, data, *rest):
                numbers.append(data[4:12])
                receive(origin, data, *rest)

            feed.receive = note
            await until(lambda: len(numbers) >= 70)
            sent = int.from_bytes(numbers[-1]) - int.from_bytes(numbers[0]) + 1
            assert len(numbers) / sent == pytest.approx(0.7, abs=0.15)

    run(story())


@pytest.mark.slow
def test_padded_rovers_send_no_datagrams(tmp_path):
    folder = shutil.copytree(TEAM, tmp_path / "team")
    edit(folder / "rover.toml", "[tls]", "[tls]\nsteady_kbit_s = 500")

    async def story():
        async with LocalSwarm(folder, devices=2) as swarm:
            await swarm.publish_model(1)
            await asyncio.sleep(3)
            assert "padded" in swarm.device("r1").report()["datagrams"]["origins"]["r2"]

    run(story())


async def delays_s(**conditions):
    """Return how long each of some messages takes between two rovers, and check that all arrive in order."""
    now_s = asyncio.get_running_loop().time
    async with (
        LocalSwarm(TEAM, devices=2, **conditions) as swarm,
        swarm.device("r2").messages("sent") as messages,
    ):
        await swarm.agreed()

        async def send():
            for number in range(30):
                await swarm.device("r1").publish("sent", [number, now_s()], qos=1)
                await asyncio.sleep(0.05)

        sending, delays = asyncio.create_task(send()), []
        for expected in range(30):
            number, sent_s = (await anext(messages)).json()
            assert number == expected
            delays.append(now_s() - sent_s)
        await sending
        return delays


@pytest.mark.slow
def test_links_keep_the_order_under_varying_delays():
    delays = run(delays_s(delay_s=(0.05, 0.15)))
    assert 0.05 <= min(delays) < 0.1 < max(delays) < 0.2


@pytest.mark.slow
def test_links_send_lost_packets_again_and_a_seed_repeats_that():
    first, again, other = (run(delays_s(loss=0.2), seed=seed) for seed in (1, 1, 2))
    assert first == again != other
    assert min(first) < 0.02 < max(first)


@pytest.mark.parametrize(
    ("name", "value"),
    [("loss", 1), ("loss", -0.1), ("loss", "0.1"), ("loss", math.nan), ("delay_s", -1), ("delay_s", (2, 1)),
     ("delay_s", math.inf), ("delay_s", (1, 2, 3)), ("delay_s", None)],
)  # fmt: skip
def test_impossible_network_is_refused(name, value):
    with pytest.raises(ConfigError, match=f"{name} is .*such as"):
        LocalSwarm(TEAM, **{name: value})

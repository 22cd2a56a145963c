"""Each attack of threats.md, run very small by its own process against a fleet of processes.

Checks what is refused and counted, what is accepted nevertheless, that all messages of the other devices arrive, and
that memory stays within its limits. Timing is not tested.
"""

import asyncio

import pytest

from bench.attackers.client_attacker import CLIENT_ATTACKS
from bench.attackers.identities import make_identities
from bench.benchmarks import attacks
from bench.common.processes import Processes
from flockmq.cli.apps.demo.fleet.identities import identity_of
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.security.trust import TlsAt, Trust
from flockmq_broker.server.links import dialler
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.credentials import system_moment
from flockmq_broker.storage.store.state_store import Store
from tests.broker.node.fleet import established
from tests.support.waiting import until

BY_CONNECTIONS = [attack.name for attack in attacks.ATTACKS if not attack.device]
BY_DEVICES = [attack.name for attack in attacks.ATTACKS if attack.device]


@pytest.mark.long
@pytest.mark.parametrize(
    "names",
    [
        pytest.param([attacks.NO_ATTACK.name], marks=pytest.mark.long),
        BY_CONNECTIONS[:6],  # these share a fleet
        BY_CONNECTIONS[6:-1],
        BY_CONNECTIONS[-1:],  # alone, or the backlog of earlier attacks counts towards its memory
        BY_DEVICES[:1],
        *(pytest.param([name], marks=pytest.mark.long) for name in BY_DEVICES[1:]),
    ],
    ids=lambda names: names[0],
)
async def test_no_message_is_lost_during_an_attack(names):
    found = (await attacks.run(quick=True, only=names)).json()
    assert found["problems"] == []
    for name in names:
        figures = found["systems"][name]
        assert figures["attempts"] > 0
        assert figures["rss_peak_mb"] > 0
        assert {"outside", f"p99_over_quiet, {name}"} <= set(found["ratios"])


def test_benchmark_covers_every_attack_by_connections():
    names = {attack.name for attack in [attacks.NO_ATTACK, *attacks.ATTACKS] if not attack.device}
    assert names == set(CLIENT_ATTACKS)


@pytest.mark.long
@pytest.mark.parametrize(
    "attack",
    [
        "no certificate",
        "half open",
        *(pytest.param(each, marks=pytest.mark.long) for each in ("revoked", "connections")),
    ],
)
async def test_neighbour_reconnects_at_its_first_attempt_during_a_flood(
    tmp_path, monkeypatch, attack
):
    """The attacker uses other addresses; the neighbour's is known because it was linked before."""
    failures = []
    monkeypatch.setattr(dialler, "LIVED_S_MIN", 0.0)
    monkeypatch.setattr(dialler, "CONNECT_TIMEOUT_S", dialler.BUSY_TIMEOUT_S)
    monkeypatch.setattr(dialler.Dialler, "_record_failure", lambda _, error: failures.append(error))
    make_identities(tmp_path)

    def node(name):
        trust = Trust(identity_of(tmp_path, name), system_moment)
        store = Store(tmp_path / f"{name}.state")
        return BrokerNode(name, store, port=0, tls=TlsAt(trust, "127.0.0.1", 0), seed=1)

    a, b = node("a"), node("b")
    async with Processes() as processes:
        try:
            await a.start()
            await b.start()
            b.dial(Neighbour("a", "127.0.0.1", a.link_port))
            await until(lambda: established(a) and established(b), "a link")
            target = [a.link_port, a.port, str(tmp_path)]
            kind = "bench.attackers.client_attacker:ClientAttacker"
            attacker = await processes.start_role("attacker", kind, attack=attack, target=target)
            attempts = 0
            while attempts <= 10:  # a busy machine needs more than one flood
                flood = asyncio.create_task(attacker.ask("attack", seconds=3.0))
                while not flood.done():
                    a.links.drop("b")
                    await until(lambda: not established(b), "its end")
                    await until(lambda: established(a) and established(b), "the link again")
                attempts = (await flood)["attempts"]
        finally:
            await b.stop()
            await a.stop()
    assert failures == []

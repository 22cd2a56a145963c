"""Devices at a hub choose whom to meet, so that all are connected and none runs out of links."""

from random import Random

import pytest

from flockmq_broker.optional.bridge.hubs.peers import AWAY_S, CHOSEN, FORGET_S, KNOWN_MAX, HubPeers
from flockmq_broker.server.links.manager import LINKS_MAX


class PeersAtHub:
    """Devices at one hub, in virtual seconds. Each accepts a session if it has room for a link."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.now_s = 0.0
        self.peers = {}
        self.links = {}
        self.deaf = set()

    def join(self, name):
        self.peers[name] = HubPeers(name, self.random)
        self.links[name] = set()

    def step(self, seconds=1):
        for _ in range(seconds):
            self.now_s += 1
            for name, peers in self.peers.items():
                for other in self.peers:
                    if other != name:
                        peers.note(other, self.now_s)
                for other in peers.choose(self.links[name], self.now_s):
                    self.links[name].discard(other)
                    self.links[other].discard(name)
                for other in peers.chosen:
                    self.link(name, other)

    def link(self, name, other):
        room = all(len(self.links[each]) < LINKS_MAX for each in (name, other))
        if other in self.links[name] or (room and not self.deaf & {name, other}):
            self.links[name].add(other)
            self.links[other].add(name)

    def reached(self, name):
        found, todo = set(), [name]
        while todo:
            if (at := todo.pop()) not in found:
                found.add(at)
                todo += self.links[at]
        return found


@pytest.mark.slow
@pytest.mark.parametrize("together", [True, False], ids=["together", "one after another"])
def test_all_devices_are_connected_although_there_are_more_than_links(together):
    fleet = PeersAtHub(1)
    for number in range(2 * LINKS_MAX):
        fleet.join(f"d{number}")
        if not together and number % 16 == 0:
            fleet.step()
    fleet.step(3)
    assert fleet.reached("d0") == set(fleet.peers)
    assert max(map(len, fleet.links.values())) < LINKS_MAX


@pytest.mark.parametrize("seed", range(10))
def test_few_devices_are_all_linked(seed):
    fleet = PeersAtHub(seed)
    for number in range(CHOSEN + 1):
        fleet.join(f"d{number}")
    fleet.step(2)
    assert {len(links) for links in fleet.links.values()} == {CHOSEN}


def test_another_device_takes_the_place_of_one_that_does_not_answer():
    fleet = PeersAtHub(1)
    for number in range(30):
        fleet.join(f"d{number:02}")
    fleet.deaf = {"d01", "d02"}
    fleet.step(int(AWAY_S) + 3)
    assert fleet.reached("d00") == fleet.peers.keys() - fleet.deaf
    assert "d03" in fleet.links["d00"]


def test_number_of_known_devices_is_limited_and_absent_ones_are_forgotten():
    peers = HubPeers("a", Random(1))
    assert all(peers.note(f"d{number}", 0.0) for number in range(KNOWN_MAX))
    assert not peers.note("late", 1.0)
    assert len(peers.forget_absent({"d0"}, FORGET_S + 1)) == KNOWN_MAX - 1
    assert peers.note("late", FORGET_S + 1)
    assert set(peers) == {"d0", "late"}

"""A small fleet sends each device two copies of a flood, and all copies once packets are lost."""

from itertools import combinations

import pytest

from flockmq_broker.mesh.link.link_loss import LOSS_REMEMBERED_MS
from flockmq_broker.mesh.link.link_role import NEUTRAL
from sim.network import Network
from sim.path import PathConditions
from sim.randomness import stream

OBSTACLE = {"qos": 1, "priority": 1, "lifetime_ms": 5_000}
FIVE = "abcde"


def settled(names, edges, media=None, delay_ms=1):
    """Return a network in which the trees of all devices have formed."""
    media = dict.fromkeys(names if media is None else media, NEUTRAL)
    network = Network(names, edges, latency_ms=(delay_ms, delay_ms), media=media)
    for _ in range(4):
        network.run(300)
        for name in names:
            network.publish(name, "count", b"1", qos=1)
    network.run(300)
    return network


def duplicates(network, origin):
    """Publish an obstacle, and return how many copies of it arrive after a device's first."""

    def count():
        meshes = [device.running for device in network.devices.values()]
        return sum(mesh.statistics().counters.get("duplicates", 0) for mesh in meshes)

    before = count()
    network.publish(origin, "rock", b"1", **OBSTACLE)
    network.run(20)
    return count() - before


@pytest.mark.parametrize("origin", "ace")
def test_each_device_of_a_full_mesh_gets_one_backup_copy(origin):
    assert duplicates(settled(FIVE, combinations(FIVE, 2)), origin) == 4


def test_device_that_names_no_links_exchanges_copies_with_all():
    assert duplicates(settled(FIVE, combinations(FIVE, 2), media="abcd"), "a") == 3 + 2 * 3


def test_device_with_a_lossy_link_exchanges_copies_with_all_until_the_losses_end():
    network = settled(FIVE, combinations(FIVE, 2))
    network.devices["e"].running.neighbours.count_losses("a", 1, network.now_ns)
    network.turn("e")
    network.run(5)
    assert duplicates(network, "a") == 3 + 2 * 3
    network.run(LOSS_REMEMBERED_MS + 1_100)
    assert duplicates(network, "a") == 4


def speed_up(network, delays_ms):
    """Shorten links after the trees have formed, and let their ends measure them."""
    for edge, delay_ms in delays_ms.items():
        for way in (edge, edge[::-1]):
            network.path(*way).conditions = PathConditions(delay_ms, 0)
    network.run(6_000)


@pytest.mark.parametrize(("first_ms", "second_ms"), [(2, 2), (1, 5), (5, 1)])
def test_flood_takes_a_relay_that_is_quicker_than_the_direct_link(first_ms, second_ms):
    network = settled(FIVE, combinations(FIVE, 2), delay_ms=8)
    speed_up(network, {"ae": first_ms, "ed": second_ms})
    network.publish("a", "rock", b"rock", **OBSTACLE)
    network.run(first_ms + second_ms + 1)
    assert b"rock" in network.payloads("d")


def test_uneven_links_of_cables_need_no_more_copies():
    network = settled(FIVE, combinations(FIVE, 2), delay_ms=0.6)
    speed_up(network, {"ae": 0.1})
    assert duplicates(network, "a") == 4


def reached(start, edges):
    found = {start}
    while more := {end for edge in edges if found & {*edge} for end in edge} - found:
        found |= more
    return found


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_flood_gets_around_any_silent_link_or_device_at_once_in_any_shape(seed):
    random = stream(seed, "graph")
    names = "abcdefgh"[: random.randint(4, 8)]
    edges = [each for each in combinations(names, 2) if random.random() < 0.7]
    network = settled(names, edges)
    for failed in [*edges, *names]:
        working = [edge for edge in edges if failed not in (edge, *edge)]
        silent = [way for edge in edges if edge not in working for way in (edge, edge[::-1])]
        rocks = {origin: f"{origin} {failed}".encode() for origin in names}
        for way in silent:
            network.block(*way, blocked=True)
        for origin, rock in rocks.items():
            network.publish(origin, "rock", rock, **OBSTACLE)
        network.run(len(names) + 1)  # a millisecond for each hop; a repair takes 80
        for origin, rock in rocks.items():
            got = {name for name in names if rock in network.payloads(name)}
            assert got == reached(origin, working), (failed, origin)
        for way in silent:
            network.block(*way, blocked=False)
        network.run(1_500)

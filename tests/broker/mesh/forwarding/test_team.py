"""Robots that all hear each other send heartbeats and samples as datagrams, and their links stay idle."""

from itertools import combinations, pairwise, permutations
from random import Random

import pytest

from flockmq_broker.mesh.link.datagram_channel import Channel
from flockmq_broker.mesh.tables.interests import UseLinks
from sim.datagrams import DatagramNetwork, NoCipher
from sim.device import NEVER_NS

ROBOTS = "abcd"
ALL_LINKS = list(combinations(ROBOTS, 2))
TELEMETRY = {"priority": 3, "lifetime_ms": 3_000}


class Yard:
    """Four robots that read each other's poses, and a desk that has no link yet."""

    def __init__(self, links=ALL_LINKS, use_links=UseLinks.AFTER_OUTAGE):
        self.network = network = DatagramNetwork([*ROBOTS, "desk"], [*links, ("d", "desk")], 0)
        network.partition([("d", "desk")])
        for number, (origin, reader) in enumerate(permutations(ROBOTS, 2), 1):
            self.mesh(reader).interests.add(origin, f"pose/{origin}", NEVER_NS, use_links)
            network.open_channel(
                Channel(reader, number, NoCipher(number)), Channel(origin, number, NoCipher(number))
            )
            for kind in "pose", "scan", "result":
                self.mesh(origin).sample(f"{kind}/{origin}", 2_000)
        self.seconds, self.has_scans, self.result = 0, False, b"result"

    def mesh(self, name):
        return self.network.devices[name].running

    def run(self, seconds):
        network = self.network
        for _ in range(seconds):
            self.seconds += 1
            for step in range(10):
                for name in ROBOTS:
                    network.publish(name, f"pose/{name}", b"", lifetime_ms=2_500)
                network.run(30)
                for name in ROBOTS:
                    network.publish(name, f"result/{name}", self.result, **TELEMETRY)
                    if self.has_scans:
                        network.publish(name, f"scan/{name}", b"", lifetime_ms=2_500)
                network.run(30)
                for name in ROBOTS if step == 0 else ():
                    network.publish(name, f"flock/v1/yard/heartbeat/{name}", b"beat", **TELEMETRY)
                    if self.seconds % 5 == 0:
                        network.publish(name, f"flock/v1/yard/resources/{name}", b"", **TELEMETRY)
                network.run(40)

    def count(self, seconds, reader="b", origin="a"):
        """Run, and return the frames and bundles on the links, and what a reader has got of an origin."""

        def totals():
            peers = [peer for name in ROBOTS for peer in self.mesh(name).statistics().peers]
            topics = [each[2] for each in self.network.devices[reader].received]
            return {
                "frames": sum(peer.frames_in for peer in peers),
                "bundles": sum(peer.bundles_out for peer in peers),
                "heartbeats": topics.count(f"flock/v1/yard/heartbeat/{origin}"),
                "results": topics.count(f"result/{origin}"),
                "scans": topics.count(f"scan/{origin}"),
            }

        before = totals()
        self.run(seconds)
        return {name: total - before[name] for name, total in totals().items()}


def settled(*arguments, **options):
    yard = Yard(*arguments, **options)
    yard.run(12)
    return yard


@pytest.mark.parametrize("links", [ALL_LINKS, list(pairwise(ROBOTS))], ids=["all", "chain"])
def test_links_carry_only_resources_and_every_robot_gets_heartbeats_and_samples(links):
    counts = settled(links).count(10, reader="d")
    assert counts["heartbeats"] == 10
    assert 5 <= counts["results"] <= 10
    assert counts["bundles"] <= 2 * 4 * 3 * 1.5  # twice from each to each, and some relayed copies
    assert counts["frames"] < 10 * 2 * len(links) * 1.3


def test_readers_that_tolerate_no_loss_keep_the_links_for_heartbeats():
    assert settled(use_links=UseLinks.AFTER_LOSS).count(5)["bundles"] >= 5 * 4 * 3


def test_robots_with_slow_poses_never_begin_a_team():
    """Each start and end would cost an interest on every channel."""
    yard, hashes = Yard(), set()
    for step in range(100):
        for name in ROBOTS if step % 6 == 0 else ():
            yard.network.publish(name, f"pose/{name}", b"", lifetime_ms=2_500)
        for name in ROBOTS if step % 10 == 1 else ():
            yard.network.publish(name, f"flock/v1/yard/heartbeat/{name}", b"beat", **TELEMETRY)
        yard.network.run(100)
        hashes.add(yard.mesh("a")._team.hash)
    assert hashes == {0}


def test_samples_of_a_report_that_somebody_does_not_read_stay_on_the_links():
    yard = Yard()
    yard.has_scans = True
    yard.run(12)
    counts = yard.count(4)
    assert counts["scans"] >= 2
    assert counts["bundles"] >= counts["scans"] * 4 * 3


def test_newcomer_behind_one_robot_gets_every_heartbeat_at_once():
    yard = settled()
    yard.network.heal()
    yard.run(1)
    assert yard.count(3, reader="desk")["heartbeats"] == 3


def test_robots_that_only_datagrams_reach_do_not_seem_alive():
    yard = settled()
    yard.network.partition([(near, far) for near in "ab" for far in "cd"])
    yard.run(1)
    assert yard.count(10, reader="c")["heartbeats"] == 0
    counts = yard.count(5)
    assert (counts["heartbeats"], counts["bundles"]) == (5, 4)  # each half is a team again


@pytest.mark.parametrize("loss", [0.1, 1])
def test_links_take_over_when_datagrams_are_lost(loss):
    yard = settled()
    yard.network.air.loss = loss
    yard.run(1)
    assert yard.count(30)["heartbeats"] == 30


@pytest.mark.parametrize("phase", range(3))
def test_robot_that_stops_listening_without_a_word_misses_at_most_two_heartbeats(phase):
    yard = settled()
    yard.run(phase)
    yard.mesh("b").datagram_receiver.remove("a")
    assert yard.count(5)["heartbeats"] >= 3


def test_sample_that_fits_no_datagram_costs_no_heartbeat():
    yard = Yard()
    yard.result = Random(0).randbytes(9_000)
    yard.run(12)
    assert yard.count(12)["heartbeats"] == 12


@pytest.mark.parametrize(("has_news", "within_s"), [(True, 3), (False, 8)])
def test_dead_link_is_closed_although_datagrams_arrive(has_news, within_s):
    yard = settled([("a", "b"), ("b", "c"), ("c", "d")])
    for pair in permutations("ab"):
        yard.network.block(*pair, blocked=True)
    if has_news:
        yard.network.publish("a", "stop", b"", qos=1)
    yard.run(within_s)
    assert not yard.mesh("a").statistics().peers


@pytest.mark.long
def test_topics_stay_muted_although_no_link_carries_them_for_minutes():
    yard = settled()
    assert yard.count(130)["bundles"] == 130 / 5 * 4 * 3

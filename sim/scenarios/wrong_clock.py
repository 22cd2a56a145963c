"""One device's clock is wrong by up to 50 years: at the start, by other offsets later, and correct in between.

The other clocks are right, some without NTP. Every published message must reach all other devices at once, and of
concurrent values the later one must win. The clocks of the other devices must stay right.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.clocks.clock import HybridClock, wall_ms_of
from flockmq_broker.mesh.limits import MS
from sim.faults.plants import PlantedBug
from sim.network import WALL_MS
from sim.randomness import stream

if TYPE_CHECKING:
    from sim.network import Network
    from sim.scene import Scene

RULE = "a wrong clock harms no device whose own clock is right"

YEARS_50_MS: Final = 50 * 365 * 24 * 3_600_000
EXPIRES_S: Final = 60
EXPIRY: Final = b"\x02" + EXPIRES_S.to_bytes(4, "big")
"""The MQTT 5 property with which a value expires."""
KINDS: Final[dict[str, dict[str, Any]]] = {
    "fresh": {},
    "beat": {"lifetime_ms": 3_000, "priority": 3},
    "kept": {"qos": 1},
    "event": {"qos": 1, "lifetime_ms": 10_000, "priority": 1},
    "retained": {"qos": 1, "retained": True},
    "expiring": {
        "qos": 1,
        "retained": True,
        "lifetime_ms": EXPIRES_S * 1_000,
        "properties": EXPIRY,
    },
}


def _follows_all(original: Any) -> Any:
    def bug(self: HybridClock, present: int, now_ns: int) -> int:
        self.may_lag = True
        return int(original(self, present, now_ns))

    return bug


BUG = PlantedBug("every clock follows later ones", "", HybridClock, "adopt", _follows_all)


def run(scene: Scene) -> None:
    """Run the scenario."""
    random = stream(scene.seed, "wrong clock")
    names = "abcde"
    wrong = random.choice(names)
    skews_ms = [random.randint(-YEARS_50_MS, YEARS_50_MS) for _ in range(3)]
    clocks = {name: (0, random.random() < 0.5) for name in names}
    clocks[wrong] = (skews_ms[0], random.random() < 0.5)
    edges = [("a", "b"), ("b", "c"), ("c", "d"), ("d", "e")]
    if random.random() < 0.5:
        edges.append(("a", "e"))
    network = scene.network(names, edges, clocks=clocks)
    for name in names:  # so that all have stored state
        network.kill(name)
        network.restart(name)
        network.run(2_000)
    for number, skew_ms in enumerate((skews_ms[0], skews_ms[1], 0, skews_ms[2], 0)):
        network.set_wall_clock(wrong, skew_ms=skew_ms, synchronised=random.random() < 0.5)
        if random.random() < 0.5:
            network.kill(wrong)
            network.restart(wrong)
            network.run(5_000)
        when = f"round {number}, {wrong} off by {skew_ms} ms"
        _exchange(scene, network, wrong, when)
        _write_concurrently(scene, network, wrong, when)
    network.run(EXPIRES_S * 1_000)
    for name in network.devices:
        left = [topic for topic in network.retained(name) if topic.startswith("expiring")]
        scene.expect(
            name == wrong or not left, f"{wrong} was wrong: on {name} {left} did not expire"
        )


def _exchange(scene: Scene, network: Network, wrong: str, when: str) -> None:
    """Publish a message of each kind on each device, on topics of its own and on common ones."""
    expected = []
    for name in network.devices:  # after a restart or a partition, the first one may be lost
        network.publish(name, "first", b"", **KINDS["beat"])
        network.run(1_000)
    for device in network.devices.values():
        device.received.clear()
    for name in network.devices:
        for kind, options in KINDS.items():
            for topic in (f"{kind}/{name}", kind, f"{kind}/{when}"):
                payload = f"{topic} {name} {when}".encode()
                network.publish(name, topic, payload, **options)
                expected.append(payload)
        network.run(1_000)
    network.run(1_000)
    for name, device in network.devices.items():
        if name == wrong:
            continue
        got = network.payloads(name, rebuild=False)
        missing = sorted(set(expected) - set(got))
        scene.expect(not missing, f"{when}: {name} lacks {missing}")
        scene.expect(len(got) == len(set(got)), f"{when}: {name} got messages twice")
        held = network.retained(name)
        topics = [
            f"{kind}/{end}" for kind in ("retained", "expiring") for end in (*network.devices, when)
        ]
        lost = [topic for topic in topics if topic not in held]
        scene.expect(not lost, f"{when}: {name} does not retain {lost}")
        scene.expect(not device.violations, f"{when}: {name} refused frames: {device.violations}")
        present_ms = wall_ms_of(device.running.clock(network.now_ns))
        off_ms = present_ms - WALL_MS - network.now_ns // MS
        scene.expect(not off_ms, f"{when}: the clock of {name} is off by {off_ms} ms")


def _write_concurrently(scene: Scene, network: Network, wrong: str, when: str) -> None:
    """Let two devices with correct clocks write the same topics while they are partitioned."""
    first, second = [name for name in network.devices if name != wrong][:2]
    topic = f"concurrent/{when}"
    network.publish(wrong, "common", b"wrong", qos=1, retained=True)
    network.run(1_000)
    cut = [edge for edge in network.edges if second in edge]
    network.partition(cut)
    for name in (first, second):
        for each in (topic, "common"):
            network.publish(name, each, name.encode(), qos=1, retained=True)
        network.run(1_000)
    network.heal()
    network.run(5_000)
    for name in network.devices:
        if name != wrong:
            held = network.retained(name)
            scene.expect_equal(held.get(topic), second.encode(), f"{when}: {topic} on {name}")
            scene.expect_equal(held.get("common"), second.encode(), f"{when}: common on {name}")

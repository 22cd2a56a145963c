"""Randomised fault test of three sites that are connected through a backbone broker, on virtual time.

Gateways stop, pause, are killed and restart; paths to the broker break; the broker goes down, and returns with its
latest state, an older backup, or nothing; sites are partitioned. Meanwhile devices publish, and subscriptions change.
Then all faults are repaired, and after SETTLED_MS each device must know exactly the current state of the sites that it
subscribes to. No device may ever receive an older state after a newer one. Nor may it receive a reading twice, except
until the gateways on both sides of a healed partition know of each other.
"""

from __future__ import annotations

from functools import partial
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Final

from flockmq_broker.topics.topic_names import topic_matcher
from sim.sites import Backbone, Clock, SimulatedGateway, Site, version_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from flockmq.features.sites.gateway.outbox import SiteMessage

__all__ = ["SITES", "SitesFaultRun"]

SITES: Final = ("east", "north", "south")
FAULTS_MS: Final = 60_000
SETTLED_MS: Final = 15_000
"""The recovery time that docs/features/sites.md promises: 10 s to notice a broken path, and 5 s for a failover."""
DELAYS_MS: Final = (1, 30, 300)
"""One-way delays to the broker: on the same network, over the internet, and over a satellite."""
JOINED_MS: Final = 3_000
"""Time after a partition heals until one of the two active gateways has handed over."""
TOPICS: Final = 6


class SitesFaultRun:
    """Injects random faults into three sites with two gateways each, and checks the result.

    Args:
        seed: The seed for all random choices.
    """

    def __init__(self, seed: int) -> None:
        self.clock = Clock(Random(seed))
        self.broker = Backbone(self.clock, self.clock.random.choice(DELAYS_MS))
        self.violations: list[str] = []
        self.log: list[str] = []
        """A readable log of everything that has happened."""
        self._random = self.clock.random
        self._saved: Mapping[str, bytes] = {}
        self._serial = count(1)
        self._heard: dict[str, set[bytes]] = {}
        """The readings that each device has received."""
        self._newest: dict[tuple[str, str], int] = {}
        """By device and topic: the serial number of the newest state received."""
        self._parts: dict[str, Site] = {}
        """By site name: the side that a partition has split off."""
        self._joined_ns = 0
        """When a partition last healed."""
        self.sites = {name: Site(self.clock, name) for name in SITES}
        for name, site in self.sites.items():
            site.hears = self._check_received
            for number in (1, 2):
                SimulatedGateway(site, f"{name}-{number}", self.broker)
            others = [f"flock/v1/{each}/#" for each in SITES if each != name]
            site.want(f"{name}-3", *others)
            site.want(f"{name}-4", others[0])

    def run(self) -> list[str]:
        """Run the faults, repair them, and return the violations."""
        self.clock.run(10_000)
        until_ns = self.clock.now_ns + FAULTS_MS * 1_000_000
        while self.clock.now_ns < until_ns:
            self.clock.run(self._random.choice([0, 10, 50, 200, 1_000, 5_000]))
            self._random.choice(_ACTIONS)(self, self.sites[self._random.choice(SITES)])
        self._repair()
        self.clock.run(SETTLED_MS)
        self._compare()
        return self.violations

    def _note(self, text: str) -> None:
        self.log.append(f"{self.clock.now_ns // 1_000_000 - 1_000_000:>7} ms  {text}")

    # Random actions.

    def _publish(self, site: Site) -> None:
        side = self._parts.get(site.name, site) if self._random.random() < 0.5 else site
        number = next(self._serial)
        device = "a" if side is site else "b"  # each device is on one side of a partition
        about = f"{device}-{self._random.randrange(TOPICS)}"
        kind = self._random.choice(("status", "obstacle", "sensor"))
        self._note(f"{site.name}: {kind} of {about} is {number}")
        if kind == "status":
            side.write(f"flock/v1/{site.name}/status/{about}", b'{"number":%d}' % number)
        elif kind == "sensor":
            side.pass_on(f"flock/v1/{site.name}/sensor/{about}/door", b'{"number":%d}' % number)
        else:
            state = self._random.choice((b"present", b"gone"))
            event = b'{"version":%d,"state":"%s","ttl_ms":3600000}' % (number, state)
            side.report(f"flock/v1/{site.name}/obstacle/{about}/leak", event)

    def _change_interests(self, site: Site) -> None:
        other = self._random.choice([each for each in SITES if each != site.name])
        filters = ("status/#", "+/a-1/#", "obstacle/+/leak", "#", "sensor/a-1/+")
        chosen = self._random.sample(filters, self._random.randrange(3))
        device = f"{site.name}-4"
        self._note(f"{device} wants of {other}: {chosen}")
        part = self._parts.get(site.name, site)
        owner = part if device in part.interests else site
        owner.want(device, *(f"flock/v1/{other}/{each}" for each in chosen))
        self._newest = {key: each for key, each in self._newest.items() if key[0] != device}

    def _end_gateway(self, site: Site) -> None:
        member = self._random.choice([*site.members.values()])
        if member.is_alive:
            how = self._random.choice(("stop", "kill"))
            self._note(f"{member.name}: {how}")
            getattr(member, how)()
            self.clock.after(self._random.uniform(100, 20_000), partial(self._start, member))

    def _start(self, member: SimulatedGateway) -> None:
        if not member.is_alive and member.site.members[member.name] is member:
            self._note(f"{member.name} starts again")
            SimulatedGateway(member.site, member.name, self.broker)

    def _cut(self, site: Site) -> None:
        member = self._random.choice([*site.members.values()])
        if member.has_path:
            self._note(f"{member.name}: no path to the broker")
            member.cut_off()
            self.clock.after(self._random.uniform(100, 20_000), member.find_path)

    def _pause(self, site: Site) -> None:
        member = self._random.choice([*site.members.values()])
        self._note(f"{member.name}: pause")
        member.pause()
        self.clock.after(self._random.uniform(100, 20_000), member.resume)

    def _save(self, _: Site) -> None:
        self._saved = dict(self.broker.retained)

    def _end_broker(self, _: Site) -> None:
        if self.broker.is_up:
            kept = self._random.choice(({}, self._saved, dict(self.broker.retained)))
            self._note(f"the broker is away, and comes back with {len(kept)} values")
            self.broker.replace(kept, is_up=False)
            self.clock.after(self._random.uniform(0, 20_000), self.broker.start)

    def _split_or_join(self, site: Site) -> None:
        if site.name in self._parts:
            self._note(f"{site.name} is whole again")
            site.join(self._parts.pop(site.name))
            self._joined_ns = self.clock.now_ns
        else:
            self._note(f"{site.name} is split")
            self._parts[site.name] = site.split(f"{site.name}-2", f"{site.name}-4")

    def _repair(self) -> None:
        self._note("all is repaired")
        self.broker.start()
        for name in list(self._parts):
            self._split_or_join(self.sites[name])
        for site in self.sites.values():
            for member in list(site.members.values()):
                member.resume()
                member.find_path()
                self._start(member)

    # Invariants.

    def _check_received(self, device: str, message: SiteMessage) -> None:
        kind, number = message.topic.split("/")[3], 0
        if kind == "sensor":
            heard = self._heard.setdefault(device, set())
            is_joining = self.clock.now_ns - self._joined_ns < JOINED_MS * 1_000_000
            if message.payload in heard and not is_joining:
                self._violated(f"{device} gets {message.topic} {message.payload!r} twice")
            heard.add(message.payload)
        elif kind == "obstacle":
            number = version_of(message.payload)
        if number < self._newest.get((device, message.topic), 0):
            self._violated(f"{device} gets an old value of {message.topic}")
        self._newest[device, message.topic] = number

    def _compare(self) -> None:
        for site in self.sites.values():
            for device, wanted in site.interests.items():
                matchers = [topic_matcher(each) for each in wanted.filters]
                right = {
                    topic: payload
                    for other in self.sites.values()
                    for topic, payload in (other.state | other.obstacles).items()
                    if any(matches(topic) for matches in matchers)
                }
                known = site.received.get(device, {})
                for topic in sorted(_present(right).items() ^ _present(known).items()):
                    self._violated(
                        f"{device} has {known.get(topic[0])!r}, not {right.get(topic[0])!r}"
                    )

    def _violated(self, text: str) -> None:
        self.violations.append(text)
        self._note(f"WRONG: {text}")


_ACTIONS: Final = (
    *(SitesFaultRun._publish,) * 12,
    *(SitesFaultRun._change_interests,) * 3,
    *(SitesFaultRun._end_gateway,) * 2,
    SitesFaultRun._cut,
    SitesFaultRun._pause,
    SitesFaultRun._save,
    SitesFaultRun._end_broker,
    SitesFaultRun._split_or_join,
)


def _present(values: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return only statuses and present obstacles, without readings and deletions."""
    return {
        topic: payload
        for topic, payload in values.items()
        if topic.split("/")[3] in {"status", "obstacle"} and payload and b'"gone"' not in payload
    }

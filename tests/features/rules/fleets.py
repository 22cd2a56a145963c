"""Devices with rules on virtual time: each has a world of its own, and what one publishes reaches the others."""

import itertools

from msgspec.structs import replace

from flockmq.features.rules.engine import RuleEngine
from flockmq.features.rules.rule import Rule
from flockmq_agent.contract.messages import Resources, decode
from flockmq_agent.core.config.tables.rules import CommandConfig, RuleConfig
from flockmq_agent.world.reducer import World
from flockmq_broker.topics import topic_names
from tests.agent.world.world_inputs import (
    SITE,
    WALL_MS,
    S,
    delivered,
    heartbeat,
    measurement,
    status,
)

TICK_NS = S // 5


def gas(**changes):
    """A rule like that of the README."""
    fan = CommandConfig(topic="home/fan/set", on="ON", off="OFF")
    settings = {
        "name": "gas",
        "when": "sensor/+/+/ppm",
        "above": 10_000,
        "until": 8_000,
        "publish": (fan,),
    }
    return RuleConfig(**settings | changes)


def alert_topic(rule, device, name):
    return topic_names.alert_topic(site=SITE, rule=rule, device=device, name=name)


class RuleFleet:
    """Devices that share everything at once, unless one is dead."""

    def __init__(self, *devices, rules=None, start=True):
        self.now_ns = S
        self.rules = rules or [gas()]
        self.worlds, self.decisions, self.dead = {}, {}, set()
        self.commands = []
        """(device, topic, payload) of all commands."""
        self.alerts, self.marks = [], []
        self._rule_names, self._deletions = {}, []
        self._at = itertools.count(1)
        for device in devices:
            self.boot(device)
        if start:
            self.run(11)

    @property
    def clock(self):
        return (WALL_MS + self.now_ns // 1_000_000) << 16

    def boot(self, device):
        """Start a device that gets what it missed, as after a restart."""
        self.dead.discard(device)
        self._rule_names[device] = tuple(rule.name for rule in self.rules)
        world = self.worlds[device] = World(SITE, device)
        self.decisions[device] = RuleEngine(
            device,
            [Rule(rule, device) for rule in self.rules],
            self.now_ns,
            lambda key: world.deleted_clock(alert_topic(*key)),
            world.readings.is_deleted,
        )
        for mark in self.marks:
            self.decisions[device].note(mark)
        for message in self.alerts + self._deletions:
            self.worlds[device].apply(message, self.now_ns)

    def restart(self, device, off_s):
        """Switch a device off for some seconds. Only what is retained and what it remembers is there afterwards."""
        known = self.decisions[device].remember(self.now_ns)
        self.now_ns += off_s * S
        self.boot(device)
        self.tell(status(device))
        self.decisions[device].restore(known, off_s * S, self.now_ns)

    def kill(self, device):
        self.dead.add(device)

    def tell(self, message):
        """Deliver a message to all living devices."""
        message = replace(message, clock=self.clock + next(self._at), incarnation=1)
        for device, world in self.worlds.items():
            if device not in self.dead:
                world.apply(message, self.now_ns)
        return message

    def measure(self, value, device="pump", name="air"):
        self.tell(measurement(device, name, ppm=value))

    def run(self, seconds, *, loses=lambda device, act: None):
        """Let time pass. `loses` may return after how many messages of an act its device dies."""
        for _ in range(round(seconds * 5)):
            self.now_ns += TICK_NS
            if self.now_ns % S < TICK_NS:
                self._beat()
            for device, decisions in self.decisions.items():
                if device not in self.dead:
                    self._look(device, decisions, loses)

    def _beat(self):
        for device in self.decisions:
            if device not in self.dead:
                names = self._rule_names[device]
                resources = Resources(
                    cpu_percent=1, rss_mb=2, loop_lag_ms=0, temperature_c=None, at_ms=WALL_MS, rules=names
                )  # fmt: skip
                topic = topic_names.resources_topic(site=SITE, device=device)
                self.tell(heartbeat(device, sequence=self.now_ns))
                self.tell(delivered(device, 1, topic, resources))

    def _look(self, device, decisions, loses):
        for act in decisions.evaluate(self.worlds[device].snapshot(), self.now_ns, self.clock):
            left = loses(device, act)
            for command in act.commands:
                if left == 0:
                    self.kill(device)
                    return
                left = None if left is None else left - 1
                self.commands.append((device, command.topic, command.payload))
                self.marks.append(command.mark)
                for other, each in self.decisions.items():
                    if other not in self.dead:
                        each.note(command.mark)
            if left == 0:
                self.kill(device)
                return
            self.publish(device, act.alert)
            decisions.published(act.alert, self.now_ns, self.alerts[-1].clock)
        for key in decisions.take_obsolete():
            topic = alert_topic(*key)
            last = next(each for each in reversed(self.alerts) if each.topic == topic)
            self._deletions.append(self.tell(replace(last, payload=b"")))

    def publish(self, device, alert):
        topic = alert_topic(alert.rule, alert.device, alert.name)
        self.alerts.append(self.tell(delivered(device, 1, topic, alert)))

    def states(self):
        """All alerts that were published: (by, device, name, state)."""
        alerts = [decode("alert", message.payload) for message in self.alerts]
        return [(alert.by, alert.device, alert.name, alert.state) for alert in alerts]

    def payloads(self):
        return [payload for _, _, payload in self.commands]

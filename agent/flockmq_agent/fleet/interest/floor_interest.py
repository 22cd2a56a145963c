"""Keeps a node's interests, mutes and samples in step with the floor."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from flockmq_agent.contract.limits import SENSORS_MAX
from flockmq_agent.core.config.tables.requires import required_names
from flockmq_agent.core.parts.protocols import AnswersFloorQueries
from flockmq_agent.fleet.interest.footprints import Box, slack_m
from flockmq_agent.fleet.interest.surroundings import Surroundings, TopicNeeds
from flockmq_agent.fleet.interest.urgent_reports import SAMPLE_MS, UrgencyCheck, sample_interval_ms
from flockmq_broker.api.node import UseLinks
from flockmq_broker.api.topics import topic_names

if TYPE_CHECKING:
    from flockmq_agent.contract.payloads.floor import Polygon
    from flockmq_agent.core.parts.context import PartContext

ONCE_AGE_MS_MIN: Final = 500
"""A command with a shorter `age_max_ms` cannot wait until lost datagrams are noticed, so its inputs take both ways."""
PATIENT_AGE_MS_MIN: Final = 1_000
"""A model with a shorter `state_age_max_ms` cannot wait until the links take over after several lost datagrams."""
NEARBY_INTERESTS_MAX: Final = 32
"""Reports that decide nothing are requested up to this total, so half of the table stays free for decisions."""
INTEREST_NS: Final = 5_000_000_000
"""How long an interest outlasts its reason, so that an observer at the edge does not keep getting new channels."""


class FloorInterest:
    """The interest of one device."""

    def __init__(self, context: PartContext) -> None:
        self._node, self._world, self._parts = context.node, context.world, context.parts
        config = context.config
        site = context.local_device.site
        device = context.local_device.device
        commands = [command.for_device(device) for command in config.command]
        model_requires = required_names(config.model.requires, device) if config.model else ()
        self._surroundings = Surroundings(context.world, commands, model_requires)
        self._topic_needs = TopicNeeds({}, set(), {}, {})
        is_hurried = any(command.age_max_ms < ONCE_AGE_MS_MIN for command in commands)
        self._use_links = UseLinks.ALWAYS if is_hurried else UseLinks.AFTER_LOSS
        self._reports_prefix = f"flock/v1/{site}/tracks/"
        self._sampled = [command.topic for command in commands]
        """The own topics that are sampled besides reports: commands, the result and the pose."""
        if config.model is not None:
            self._sampled.append(
                topic_names.inference_topic(site=site, device=device, name=config.model.name)
            )
        if pose := config.floor.pose_topic(site, device) if config.floor else "":
            self._sampled.append(pose)
        is_patient = config.model is None or config.model.state_age_max_ms >= PATIENT_AGE_MS_MIN
        self._is_in_team = bool(pose) and is_patient and not (commands or config.rule)
        """Whether this is a robot that tolerates the loss of single reports of its teammates."""
        if self._is_in_team:
            self._node.steps.pose_topic = pose
        self._slack_m = slack_m(is_robot=bool(pose))
        self._urgency_checks: dict[str, UrgencyCheck] = {}
        self._zones: dict[str, list[tuple[Box, Polygon]]] = {}
        self._is_sampling = False
        self._alone_ns = 0
        """When the device last had no link."""
        self.without_room: set[str] = set()
        """The origins for which the table of interests had no room."""

    def reads(self, topic: str) -> bool:
        """Return whether the device needs every message of a topic. It does until it knows where an observer is."""
        if topic.startswith(self._reports_prefix):
            return topic not in self._topic_needs.distant
        return topic in self._topic_needs.needed

    def renew(self) -> None:
        """Derive what the device wants now, and whether it samples."""
        node, world, now_ns = self._node, self._world, time.monotonic_ns()
        # In a dead spot all observers vanish, and the same ones are needed at once afterwards.
        if not node.ingress.has_neighbours():
            self._alone_ns = now_ns
        elif now_ns - self._alone_ns > INTEREST_NS:
            self._surroundings.forget_silent(now_ns)
        knows_hall = now_ns - self._alone_ns > SAMPLE_MS * 1_000_000
        before = self._topic_needs
        self._topic_needs = TopicNeeds({}, set(), {}, {})  # a defect must leave nothing muted
        self._topic_needs = self._surroundings.topic_needs(
            now_ns, self._parts.require(AnswersFloorQueries).queries(), knows_hall=knows_hall
        )
        self._renew_interests(now_ns + INTEREST_NS)
        if before.distant - self._topic_needs.distant:
            node.ingress.review_interest()
        self._is_sampling = self._surroundings.has_observers
        for topic in self._sampled:
            node.demand.sample(topic, SAMPLE_MS if self._is_sampling else 0)
        if self._urgency_checks:
            self._zones = {
                frame: [(Box.around(outline), outline) for outline in floor.outlines.values()]
                for frame, floor in world.floors().items()
            }

    def _renew_interests(self, until_ns: int) -> None:
        """Renew the interests. Commands take both ways, since one that is lost may end a lease.

        A leaf asks for no more of other robots than it must. Their reports go up once, and fan out on the cable.
        """
        node, needs = self._node, self._topic_needs
        teammates = needs.teammates if self._is_in_team and not node.settings.is_leaf else {}

        def use_links(topic: str) -> UseLinks:
            may_miss = topic in teammates and not node.demand.has_subscribers(topic)
            return UseLinks.AFTER_OUTAGE if may_miss else self._use_links

        needed = [(origin, topic, use_links(topic)) for topic, origin in needs.needed.items()]
        needed += [(*command, UseLinks.ALWAYS) for command in node.leased_topics.subscribed()]
        self.without_room = {
            origin
            for origin, topic, when in needed
            if origin != node.device and not node.interests.add(origin, topic, until_ns, when)
        }
        others = [(origin, topic, UseLinks.AFTER_LOSS) for topic, origin in needs.nearby.items()]
        others += [
            (origin, topic, use_links(topic))
            for topic, origin in teammates.items()
            if topic not in needs.needed
        ]
        for origin, topic, when in others[: max(NEARBY_INTERESTS_MAX - len(needed), 0)]:
            node.interests.add(origin, topic, until_ns, when)

    def on_report(self, topic: str, origin: str) -> None:
        """Sample a report of this device, and follow a sudden move of any observer without delay."""
        device, _, sensor = topic.removeprefix(self._reports_prefix).partition("/")
        observer = self._world.floor_state.reports.get((device, sensor))
        if observer is None:
            return
        is_own = device == origin == self._node.device
        if is_own and (
            topic in self._urgency_checks
            or (self._is_sampling and len(self._urgency_checks) <= SENSORS_MAX)
        ):
            check = self._urgency_checks.get(topic) or UrgencyCheck(self._slack_m)
            self._urgency_checks[topic] = check
            is_urgent = check.is_urgent(observer, self._zones.get(observer.report.frame, ()))
            self._node.demand.sample(
                topic,
                sample_interval_ms(observer.report) if self._is_sampling else 0,
                is_news=is_urgent,
            )
        if (
            self._is_sampling
            and (is_own or topic in self._topic_needs.distant)
            and self._surroundings.is_outdated(observer, sensor)
        ):
            self.renew()

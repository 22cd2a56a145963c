"""A rover's device in an episode: the real world, and the real parts that turn reports into a model's inputs."""

from __future__ import annotations

import secrets
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from flockmq.device import PARTS
from flockmq.features.hall.lost_objects.part import LostObjectsPart
from flockmq.testing.lockstep import current_thread
from flockmq.training.node import StandInNode
from flockmq.training.policy_part import PolicyPart
from flockmq_agent.core.parts.context import PartContext
from flockmq_agent.core.parts.events import LinkChangedEvent
from flockmq_agent.core.parts.local_device import LocalDevice
from flockmq_agent.core.parts.protocols import CatchesUp, OverridesConfig
from flockmq_agent.core.parts.supervisor import PartSupervisor
from flockmq_agent.fleet.network.part import NetworkPart, describe_device
from flockmq_agent.part_table import add_parts
from flockmq_agent.world.reducer import World
from flockmq_broker.api.node import DEVICE_TOPIC
from flockmq_broker.api.topics import classify
from rover_control.report import Message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from flockmq.training.policy_part import Run
    from flockmq_agent.contract.messages import Resources
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.parts.base import Listeners, PartTasks
    from flockmq_agent.engine.results import ModelInfo
    from flockmq_broker.api.topics import Delivered

_STATE_PARTS: Final = (
    "input warnings", "operations", "counters", "periodic", "agents", "age readers", "targets",
    "abandoned obstacles", "obstacles", "sets", "tables",
)  # fmt: skip
"""The parts that apply an agent's operations, and say who is alive."""
_FLOOR_PARTS: Final = "merged values", "floor", "tracker", "search", "sensors"
"""The parts that follow the model on a device. Their order decides in which order they hear of a message."""
_SAMPLED: Final = "sensor", "inference"
"""The classes of another rover's topics that arrive only if an input reads them."""


class RoverDevice:
    """The device of one rover. Create it in the event loop.

    Args:
        config: Its settings. Nothing is written to its state folder.
        model: Has the inputs and outputs of its model.
        send: Sends messages to the other rovers.
        on_run: Takes each run of the model.
    """

    def __init__(
        self,
        config: Config,
        model: ModelInfo,
        send: Callable[[list[Delivered]], None],
        on_run: Callable[[Run], None],
    ) -> None:
        self._node = StandInNode(config.device, 1 + secrets.randbits(30), send)
        node: Any = self._node
        calls: Any = SimpleNamespace(serve=lambda *_: None)
        world = World(config.site, config.device)
        self.parts = parts = PartSupervisor(world)
        local_device = LocalDevice(node, config.site)
        context = PartContext(config, node, world, local_device, calls, None, {}, None, parts)
        parts.add("membership", _Membership(context))
        add_parts(context, [spec for spec in PARTS if spec.name in _STATE_PARTS])
        self.policy = PolicyPart(context, model, on_run)
        parts.add("policy", self.policy)
        if config.keeps_lost_robots:
            parts.add("lost objects", _UnstoredLostObjects(context))
        add_parts(context, [spec for spec in PARTS if spec.name in _FLOOR_PARTS])
        parts.ends_batch = self.policy.needs_each
        node.subscribe(parts.deliver, prefixes=parts.prefixes)

    def receive(self, messages: Sequence[Delivered]) -> None:
        """Take messages of another rover."""
        if wanted := [
            message
            for message in messages
            if classify(message.topic).name not in _SAMPLED or self.policy.reads(message.topic)
        ]:
            self._node.take_from_radio(wanted)

    def note_link(self, peer: str, *, is_up: bool) -> None:
        """Note that the link to another rover has come up, or has timed out."""
        self.parts.emit(LinkChangedEvent(peer, is_up))

    def connect(self) -> _AgentConnection:
        """Connect the rover's agent. Call this in the agent's thread."""
        return _AgentConnection(self._node)


class _Membership(NetworkPart, CatchesUp, OverridesConfig):
    """Stands in for the parts that join a fleet. The device has no identity and no settings, and has caught up."""

    def __init__(self, context: PartContext) -> None:
        self._context, self.credentials = context, None

    def has_fleet(self) -> bool:
        return True

    def is_worth_waiting(self) -> bool:
        return False

    def awaits_first_state(self) -> bool:
        return False

    def follow(self, *_: object) -> None:
        pass

    def listens(self) -> Listeners:
        return {}

    async def start(self) -> None:
        about = describe_device(self._context.config)
        self._context.local_device.publish_local(DEVICE_TOPIC, about)

    def runs(self) -> PartTasks:
        return {}

    def resources(self, resources: Resources) -> Resources:
        return resources


class _UnstoredLostObjects(LostObjectsPart):
    def runs(self) -> PartTasks:
        return {}


class _AgentConnection:
    """An agent's connection to a `StandInNode`."""

    def __init__(self, node: StandInNode) -> None:
        thread = current_thread()
        assert thread is not None
        self._node, self._thread, self._call = node, thread, thread.program.scheduler.call
        self._received: list[Message] = []

    def is_open(self) -> bool:
        return True

    def subscribe(self, *topics: str) -> None:
        for topic in topics:
            self._node.client_topics[topic] = self._take
            if payload := self._node.retained_value(topic):
                self._received.append(Message(topic, payload, retain=True))

    def send(self, messages: Iterable[Message]) -> bool:
        for topic, payload, retain, _ in messages:
            self._call(partial(self._node.take_from_client, topic, payload, retained=retain))
        return True

    def receive(self, timeout_s: float) -> tuple[list[Message], bool]:
        if not self._received:
            self._thread.wait(timeout_s)
        messages, self._received = self._received, []
        return messages, False

    def close(self, *_: Message) -> None:
        self._node.client_topics.clear()

    def _take(self, topic: str, payload: bytes) -> None:
        self._received.append(Message(topic, payload))
        self._thread.wake()

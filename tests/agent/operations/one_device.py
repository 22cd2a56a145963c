"""The operations of one device, with its real world and a fake node, so that a test takes milliseconds."""

import asyncio
import json
import time
from contextlib import suppress
from itertools import count
from types import SimpleNamespace

from flockmq.device import PARTS
from flockmq_agent.contract.messages import decode
from flockmq_agent.core.config.device_config import Config
from flockmq_agent.core.parts.events import ResourcesChangedEvent
from flockmq_agent.operations.part import OperationsPart
from flockmq_agent.world.kinds.registry import message_for
from flockmq_agent.world.reducer import World
from flockmq_broker.api.errors import Refused
from flockmq_broker.topics.contract import classify
from tests.agent.world.world_inputs import SITE, WALL_MS, clock, delivered, resources

_CLOCKS = count()


class Disk(dict):
    """Replaces the node's stored values."""

    def restored(self, prefix):
        return {
            key.removeprefix(prefix): each for key, each in self.items() if key.startswith(prefix)
        }

    def set(self, name, value):
        if value is None:
            del self[name]
        else:
            self[name] = value


def lone_writer(cls, local_device):
    """Return a `StateWriter` without other parts, for a stand-in of `LocalDevice` that also has the world."""
    local_device.node.operation_values = Disk()
    local_device.node.operations = SimpleNamespace()
    parts = SimpleNamespace(emit=lambda _: None, require=lambda _: SimpleNamespace(writers={}))
    return cls(
        SimpleNamespace(
            local_device=local_device,
            node=local_device.node,
            world=local_device.world,
            parts=parts,
            config=Config(device="a", site=SITE),
        )
    )


class OneDevice:
    """The device `a`, which runs within `async with`. Its world gets each effect in the next turn, as from a node."""

    def __init__(self, disk=None, incarnation=1, *, is_secured=False):
        self.world, self.disk = World(SITE, "a"), Disk(disk or {})
        self.published, self.events, self.announced = [], [], []
        self.are_updates = []
        self.are_sheddable = []
        self.wall_ms = WALL_MS
        self.is_full, self.commits, self._retained = False, 0, {}
        self.node = SimpleNamespace(
            device="a", incarnation=incarnation, has_restored=True, has_stopped=False, operation_values=self.disk,
            stored_values=self.disk, seconds_to_tick=float,
            read_back=SimpleNamespace(prefixes=("earlier/",), merged_prefixes=(), listeners=[]),
            retained_value=self._retained.get, watch_events=lambda _: None,
            clock=lambda: clock(next(_CLOCKS)), ingress=SimpleNamespace(has_neighbours=lambda: False),
            take_dated_events=dict, retained=SimpleNamespace(clock=lambda _: clock(next(_CLOCKS))),
            clients=SimpleNamespace(list_clients=list),
            committed=self._committed, effects=SimpleNamespace(stored=self._committed, delays_clients=False),
            clock_state=SimpleNamespace(may_lag=False),
            demand=SimpleNamespace(has_client_subscribers=lambda _: False),
            operations=SimpleNamespace(),
        )  # fmt: skip
        local_device = SimpleNamespace(
            device="a",
            site=SITE,
            node=self.node,
            now_ms=lambda: self.wall_ms,
            publish_effect=self._publish,
        )
        self.parts, by_type = {}, {}
        caught_up = SimpleNamespace(is_worth_waiting=lambda: False, has_fleet=lambda: False)
        context = SimpleNamespace(
            local_device=local_device, world=self.world, node=self.node,
            config=Config(device="a", site=SITE),
            tls=object() if is_secured else None,
            parts=SimpleNamespace(emit=self._emit, require=lambda kind: by_type.get(kind, caught_up)),
            calls=SimpleNamespace(serve=lambda _, serve: setattr(self, "on_call", serve)),
        )  # fmt: skip
        for spec in PARTS:
            if spec.import_path.startswith("flockmq_agent.operations"):
                part = self.parts[spec.load()] = spec.load()(context)
                by_type |= dict.fromkeys(type(part).__mro__, part)
        self.part = self.parts[OperationsPart]

    async def __aenter__(self):
        self._checking = asyncio.create_task(self.part.runs()["operations"]())
        return self

    async def __aexit__(self, *_):
        self._checking.cancel()
        with suppress(asyncio.CancelledError):
            await self._checking

    async def do(self, *operation, by=""):
        """Perform what `message_for` makes of the arguments."""
        await self.part.perform(message_for(*operation), by)

    def on_message(self, topic, payload, *, is_awaited=False):
        """Apply a client's operation, by default at QoS 0."""
        return self.node.operations.agent(topic, payload, is_awaited, "client")

    def deliver(self, message):
        """Apply a message to the world, and tell the parts."""
        self._retained[message.topic] = message.payload
        outcome = self.world.apply(message, time.monotonic_ns())
        for part in self.parts.values():
            listeners = part.listens()
            if listener := listeners.get(
                message.topic, listeners.get(classify(message.topic).name)
            ):
                listener(message, outcome)

    def hear_refusal(self, topic):
        """Tell the part that the node has reported a refusal."""
        refusal = json.dumps({"topic": topic, "reason": "why", "remedy": "do"}).encode()
        self.deliver(delivered("a", clock(next(_CLOCKS)), "local/flockmq/refused", refusal))

    @property
    def newest(self):
        """The last message that the device has published, decoded."""
        message = self.published[-1]
        return decode(classify(message.topic).name, message.payload)

    @property
    def problems(self):
        return {each.about: each for part in self.parts.values() for each in part.problems()}

    async def _committed(self):
        await asyncio.sleep(0)
        self.commits += 1
        self.node.has_restored = True

    def _publish(self, topic, payload, *, is_update=False, may_shed=False):
        if self.is_full:
            raise Refused("the mesh is full")
        message = delivered(
            "a", clock(next(_CLOCKS)), topic, payload, published_ns=time.monotonic_ns()
        )
        self.published.append(message)
        self.are_updates.append(is_update)
        self.are_sheddable.append(is_update and may_shed)
        asyncio.get_running_loop().call_soon(self.deliver, message)
        return message.clock

    def _emit(self, event):
        if isinstance(event, ResourcesChangedEvent):
            self.announced.append(
                self.part.writers["agent"]
                .resources(decode("resources", resources().payload))
                .agents
            )
        else:
            self.events.append(event)

"""Makes a message on a topic such as `sensor/pi/Temp_1` a reading (`contract/typed_readings.py`)."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq_agent.contract.typed_readings import typed_reading, with_name, without_name
from flockmq_broker.api.errors import Refused

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.topics import Delivered


class TypedReadings:
    """The readings with typed names, as the programs of one device publish and subscribe to them."""

    def __init__(self, here: LocalDevice, world: World) -> None:
        self._here, self._world = here, world
        self.prefix = f"flock/v1/{here.site}/sensor/{here.device}/"

    def on_other(self, message: Delivered, _: object) -> None:
        """Handle a message outside the contract. Only a new one that was published at this device is a reading."""
        here, topic = self._here, message.topic
        is_own = message.origin == here.device and not (message.rebuild or message.via)
        if is_own and topic.startswith(self.prefix) and (typed := typed_reading(topic)):
            with suppress(Refused):  # as for any reading while the mesh is full
                here.node.publish_nowait(
                    typed.topic, with_name(message.payload, typed.name), qos=message.qos,
                    properties=message.properties, since_ns=message.made_ns,
                )  # fmt: skip

    def current(self, topic: str) -> Iterator[tuple[str, bytes, int]]:
        """Yield the newest reading for a new subscriber of its typed topic, unless it gets a retained one."""
        if (typed := typed_reading(topic)) and not self._here.node.retained_value(topic):
            for _, payload, qos in self._world.newest(typed.topic, time.monotonic_ns()):
                yield topic, without_name(payload, typed.name), qos

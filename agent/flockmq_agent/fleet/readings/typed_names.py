"""Makes a message on a topic such as `sensor/pi/Temp_1` a reading (`contract/typed_readings.py`)."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq_agent.contract.messages import PayloadInvalid, decode
from flockmq_agent.contract.typed_names import id_for, read_name
from flockmq_agent.contract.typed_readings import typed_reading, with_name, without_name
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.node import remember

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.topics import Delivered


class TypedReadings:
    """The readings with typed names, as the programs of one device publish and subscribe to them.

    Messages under the `excluded` names, and those whose payload cannot be a reading, stay plain MQTT.
    """

    def __init__(self, local_device: LocalDevice, world: World, excluded: Iterable[str]) -> None:
        self._local_device, self._world = local_device, world
        self.prefix = f"flock/v1/{local_device.site}/sensor/{local_device.device}/"
        self._excluded = {self.prefix + id_for(read_name(name)) for name in excluded}
        """The topics that their copies would have."""
        self._may_exist: dict[str, bool] = {}
        """By the topic of a copy: whether the last message under its name was a reading. Until the first message, a
        reading may exist although the world lacks it: after a power cut, rules and neighbours still know it."""

    def on_other(self, message: Delivered, _: object) -> None:
        """Handle a message outside the contract. Only a new one that was published at this device is a reading."""
        local_device, topic = self._local_device, message.topic
        is_own = message.origin == local_device.device and not (message.rebuild or message.via)
        typed = typed_reading(topic) if is_own and topic.startswith(self.prefix) else None
        if typed is None or typed.topic in self._excluded:
            return
        copy = with_name(message.payload, typed.name)
        deletes = not copy and (self._may_exist.get(typed.topic, True) or self._exists(typed.topic))
        if remember(self._may_exist, typed.topic, _is_reading(copy)) or deletes:
            with suppress(Refused):  # as for any reading while the mesh is full
                local_device.node.publish_nowait(
                    typed.topic, copy, qos=message.qos, properties=message.properties, since_ns=message.published_ns
                )  # fmt: skip

    def review(self) -> None:
        """Delete the readings from before their exclusion. Call this regularly, since neighbours restore readings."""
        for topic in sorted(self._excluded):
            if self._exists(topic):
                with suppress(Refused):
                    self._local_device.node.publish_nowait(topic, b"", qos=1)

    def _exists(self, topic: str) -> bool:
        """Return whether the world has a reading on a copy's topic."""
        return any(self._world.newest(topic, time.monotonic_ns()))

    def current(self, topic: str) -> Iterator[tuple[str, bytes, int]]:
        """Yield the newest reading for a new subscriber of its typed topic, unless it gets a retained one."""
        if (typed := typed_reading(topic)) and not self._local_device.node.retained_value(topic):
            for _, payload, qos in self._world.newest(typed.topic, time.monotonic_ns()):
                yield topic, without_name(payload, typed.name), qos


def _is_reading(payload: bytes) -> bool:
    try:
        decode("sensor", payload)
    except PayloadInvalid:
        return False
    return True

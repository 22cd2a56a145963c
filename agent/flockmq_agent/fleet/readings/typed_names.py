"""Copies the readings that this device's programs publish under a name such as `Temp_1` to the topic of its derived id.

Such a topic is outside the contract, so the message itself travels as plain MQTT, and its subscribers get it as ever.
The copy is a reading like any other, also for earlier releases. It has the name in one further field.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import orjson

from flockmq_agent.contract.typed_names import READING_NAME_KEY, id_for, read_name
from flockmq_broker.api.errors import Refused
from flockmq_broker.api.topics import sensor_topic

if TYPE_CHECKING:
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_broker.api.topics import Delivered

__all__ = ["TypedReadings"]


def _with_name(payload: bytes, name: str) -> bytes:
    """Return a reading with its name as the first field. What is no JSON object stays, for the world to judge."""
    text = payload.lstrip()
    if not text.startswith(b"{"):
        return payload
    fields = text[1:].lstrip()
    first = orjson.dumps({READING_NAME_KEY: name})[:-1]
    return first + (fields if fields.startswith(b"}") else b"," + fields)


class TypedReadings:
    """The readings with typed names of one device."""

    def __init__(self, here: LocalDevice) -> None:
        self._here = here
        self.prefix = f"flock/v1/{here.site}/sensor/{here.device}/"

    def on_other(self, message: Delivered, _: object) -> None:
        """Handle a message outside the contract. Only a new one that was published at this device is a reading."""
        here, topic = self._here, message.topic
        is_own = message.origin == here.device and not (message.rebuild or message.via)
        name = read_name(topic.removeprefix(self.prefix)) if topic.startswith(self.prefix) else ""
        if is_own and name:
            copy = sensor_topic(site=here.site, device=here.device, name=id_for(name))
            with suppress(Refused):  # as for any reading while the mesh is full
                here.node.publish_nowait(
                    copy, _with_name(message.payload, name), qos=message.qos,
                    properties=message.properties, since_ns=message.made_ns,
                )  # fmt: skip

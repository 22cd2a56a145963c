"""Asks the device that gets a replay whether its fleet has robots.

Any message may move a robot, since its sensors and its joystick may publish on topics of their own. A device answers
at once with the newest `resources/` of its fleet. One that is late, or whose fleet is too large for that answer, counts
as having robots. Other brokers do not introduce themselves as a device, and count as having none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.errors import NotAcceptedError
from flockmq_agent.contract.recording import NEWEST_TOPIC, EarlierMessage
from flockmq_broker.api.node import DEVICE_TOPIC
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import classify

if TYPE_CHECKING:
    from flockmq.cli.connection.device_client import DeviceClient

ANSWER_S: Final = 1.0
"""How long the answer may take after the subscription's acknowledgement, which it follows directly."""


class _Resources(msgspec.Struct):
    """The fields by which `resources/` reveals a swarm's rover, or a device with commands."""

    stop: str = ""
    commands: list[object] = []


async def may_have_robots(client: DeviceClient) -> bool:
    """Return whether the fleet has a robot, or the client may not know."""
    is_device = False
    try:
        await client.subscribe(DEVICE_TOPIC)  # its value precedes the next acknowledgement
        await client.subscribe(NEWEST_TOPIC)
        async with time_limit(ANSWER_S):
            while (answer := await anext(client.messages)).topic == DEVICE_TOPIC:
                is_device = True
        return any(
            msgspec.json.decode(message.payload, type=_Resources) != _Resources()
            for message in msgspec.json.decode(answer.payload, type=list[EarlierMessage])
            if classify(message.topic).name == "resources"
        )
    except TimeoutError:
        return is_device
    except (NotAcceptedError, ValueError, RecursionError):
        return True

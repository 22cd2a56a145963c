"""An ordinary MQTT client at each rover's amqtt. The story knows about the swarm only what these clients receive."""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import orjson

from flockmq.cli.apps.demo.clients import keep_connected
from flockmq.cli.apps.demo.process import run_until_one_ends
from flockmq.cli.apps.demo.steps import CHECK_S
from flockmq.cli.apps.swarm.layout import MODEL, ROVERS, SITE

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Mapping

    import aiomqtt

    from flockmq.cli.apps.demo.captions import Captions
    from flockmq.cli.apps.swarm.layout import Ports

AGENTS: Final = "local/flockmq/agents"
SAMPLES: Final = "local/flockmq/count/samples"
TASKS: Final = "local/flockmq/set/tasks"
BOULDER: Final = "boulder"
"""The id of the rock that the story adds to those of `hardware.py`."""


def heartbeat_topic(rover: str) -> str:
    """Return the topic of a device's heartbeats."""
    return f"flock/v1/{SITE}/heartbeat/{rover}"


def pose_topic(rover: str) -> str:
    """Return the topic on which an agent publishes its rover's pose."""
    return f"flock/v1/{SITE}/sensor/{rover}/pose"


def obstacle_topic(rover: str, obstacle: str) -> str:
    """Return the topic of a rover's events about an obstacle."""
    return f"flock/v1/{SITE}/obstacle/{rover}/{obstacle}"


def result_topic(rover: str) -> str:
    """Return the topic of the results of a rover's model."""
    return f"flock/v1/{SITE}/inference/{rover}/{MODEL}"


def model_status_topic(rover: str) -> str:
    """Return the topic on which a rover says which version it runs."""
    return f"flock/v1/{SITE}/model-status/{rover}/{MODEL}"


class Watcher:
    """The clients. They also publish the story's operations, and the first one its captions.

    Args:
        ports: The ports of each rover.
        captions: The captions for the page.
    """

    def __init__(self, ports: Mapping[str, Ports], captions: Captions) -> None:
        self._ports = ports
        self._captions = captions
        self._unsent: dict[str, deque[tuple[str, str]]] = {rover: deque() for rover in ports}
        """By rover: the topics and payloads that it has not acknowledged."""
        self._newest: dict[str, dict[str, bytes]] = {rover: {} for rover in ports}
        """By rover and topic: the last payload that has arrived there."""

    async def run(self) -> None:
        """Stay connected until cancelled."""
        await run_until_one_ends(*map(self._connect, self._ports))

    def value(self, rover: str, topic: str) -> Any:
        """Return the last JSON payload of a topic at a rover; None if there is none."""
        try:
            return orjson.loads(self._newest[rover].get(topic, b""))
        except orjson.JSONDecodeError:
            return None

    def send(self, rover: str, topic: str, payload: str = "") -> None:
        """Publish at a rover soon. If its device restarts before the acknowledgement, the message is sent again."""
        self._unsent[rover].append((topic, payload))

    async def _connect(self, rover: str) -> None:
        uses: list[Callable[[aiomqtt.Client], Coroutine[None, None, None]]]
        uses = [partial(self._listen, rover), partial(self._publish, rover)]
        if rover == ROVERS[0]:
            uses.append(self._captions.publish)
        await keep_connected(self._ports[rover].amqtt, f"demo-{rover}", *uses)

    async def _listen(self, rover: str, client: aiomqtt.Client) -> None:
        topics = [AGENTS, SAMPLES, TASKS, pose_topic(rover), result_topic(rover)]
        topics += [heartbeat_topic("+"), obstacle_topic("+", BOULDER), model_status_topic("+")]
        await client.subscribe([(topic, 0) for topic in topics])
        async for message in client.messages:
            self._newest[rover][message.topic.value] = message.payload

    async def _publish(self, rover: str, client: aiomqtt.Client) -> None:
        unsent = self._unsent[rover]
        while True:
            while unsent:
                await client.publish(*unsent[0], qos=1)
                unsent.popleft()
            await asyncio.sleep(CHECK_S)

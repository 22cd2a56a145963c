"""Shows captions in the terminal and on the page, and overhears the fleet as any MQTT client could."""

from __future__ import annotations

import asyncio
import shlex
from typing import TYPE_CHECKING, Final

import msgspec
import orjson

from flockmq_agent.apps.demo.process import write_line
from flockmq_agent.apps.hall.hardware import keep_connected, speed_topic
from flockmq_agent.apps.hall.layout import ROBOTS, SITE
from flockmq_agent.contract.messages import ModelStatus

if TYPE_CHECKING:
    import aiomqtt

__all__ = ["MODEL_STATUSES", "Narrator"]

CAPTION_TOPIC: Final = "demo/caption"
"""The page shows the retained value of this topic above its map."""
MODEL_STATUSES: Final = f"flock/v1/{SITE}/model-status/#"


class Narrator:
    """A client of the device that serves the page.

    Args:
        port: That device's plain port.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self._caption = b""
        self._has_news = asyncio.Event()
        self.speeds: dict[str, bytes] = {}
        """By robot: the last payload on its speed topic."""
        self.statuses: dict[str, ModelStatus] = {}
        """By robot: the status of its model."""

    async def run(self) -> None:
        """Stay connected until cancelled."""
        await keep_connected(self._port, "narrator", self._listen, self._publish)

    def say(self, time_s: float, text: str, topic: str) -> None:
        """Show a caption, with the command that subscribes to the topic on which it can be seen."""
        command = f"mosquitto_sub -p {self._port} -v -t {shlex.quote(topic)}"
        write_line(f"{time_s:5.1f} s  {text}\n{'':9}$ {command}")
        self._caption = orjson.dumps({"text": text, "command": command})
        self._has_news.set()

    async def _publish(self, client: aiomqtt.Client) -> None:
        while True:
            self._has_news.clear()
            await client.publish(CAPTION_TOPIC, self._caption, qos=1, retain=True)
            await self._has_news.wait()

    async def _listen(self, client: aiomqtt.Client) -> None:
        await client.subscribe([(speed_topic("+"), 0), (MODEL_STATUSES, 0)])
        async for message in client.messages:
            for robot in set(ROBOTS).intersection(message.topic.value.split("/")):
                if not message.topic.matches(MODEL_STATUSES):
                    self.speeds[robot] = message.payload
                elif message.payload:
                    self.statuses[robot] = msgspec.json.decode(message.payload, type=ModelStatus)

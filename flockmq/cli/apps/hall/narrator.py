"""Shows captions in the terminal and on the page, and overhears the fleet as any MQTT client could."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.apps.demo.captions import Captions
from flockmq.cli.apps.demo.clients import keep_connected
from flockmq.cli.apps.hall.hardware import speed_topic
from flockmq.cli.apps.hall.layout import ROBOTS, SITE
from flockmq_agent.contract.messages import ModelStatus

if TYPE_CHECKING:
    import aiomqtt

MODEL_STATUSES: Final = f"flock/v1/{SITE}/model-status/#"


class Narrator:
    """A client of the device that serves the page.

    Args:
        port: That device's plain port.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self._captions = Captions()
        self.speeds: dict[str, bytes] = {}
        """By robot: the last payload on its speed topic."""
        self.statuses: dict[str, ModelStatus] = {}
        """By robot: the status of its model."""

    async def run(self) -> None:
        """Stay connected until cancelled."""
        await keep_connected(self._port, "narrator", self._listen, self._captions.publish)

    def say(self, time_s: float, text: str, topic: str) -> None:
        """Show a caption, with the command that subscribes to the topic on which it can be seen."""
        self._captions.show(time_s, text, self._port, topic)

    async def _listen(self, client: aiomqtt.Client) -> None:
        await client.subscribe([(speed_topic("+"), 0), (MODEL_STATUSES, 0)])
        async for message in client.messages:
            for robot in set(ROBOTS).intersection(message.topic.value.split("/")):
                if not message.topic.matches(MODEL_STATUSES):
                    self.speeds[robot] = message.payload
                elif message.payload:
                    self.statuses[robot] = msgspec.json.decode(message.payload, type=ModelStatus)

"""Shows a demo's captions in the terminal, and above the map of the page."""

from __future__ import annotations

import asyncio
import shlex
from typing import TYPE_CHECKING, Final

import orjson

from flockmq.cli.apps.demo.process import write_line

if TYPE_CHECKING:
    import aiomqtt

CAPTION_TOPIC: Final = "demo/caption"
"""The page shows the retained value of this topic above its map."""
INDENT: Final = " " * 9
"""The width of the time before a caption."""


class Captions:
    """Tells the viewer what is happening in a demo.

    `show` prints each caption in the terminal at once. `publish` runs as a task, and retains the newest caption on
    `CAPTION_TOPIC`, where the live page reads it. The demo therefore never waits for a broker to show a caption.
    """

    def __init__(self) -> None:
        self._caption = b""
        self._changed = asyncio.Event()

    def show(self, time_s: float, text: str, port: int, *topics: str) -> None:
        """Show a caption, with the command that subscribes to the topics on which it can be seen."""
        filters = " ".join(f"-t {shlex.quote(topic)}" for topic in topics)
        command = f"mosquitto_sub -p {port} -v {filters}"
        write_line(f"{time_s:5.1f} s  {text}\n{INDENT}$ {command}")
        self._caption = orjson.dumps({"text": text, "command": command})
        self._changed.set()

    async def publish(self, client: aiomqtt.Client) -> None:
        """Publish the newest caption, and then each further one, until cancelled."""
        while True:
            self._changed.clear()
            await client.publish(CAPTION_TOPIC, self._caption, qos=1, retain=True)
            await self._changed.wait()

"""A paho client with its own thread. What its callbacks get is kept in queues."""

from __future__ import annotations

from collections import defaultdict
from contextlib import contextmanager
from queue import Queue
from typing import TYPE_CHECKING, Any

import paho.mqtt.client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from tests.support.waiting import DEADLINE_S

if TYPE_CHECKING:
    from collections.abc import Iterator

_INTERNAL = {"packetType", "types", "names", "properties"}


def properties(packet: str, **values: Any) -> Properties:
    """Return the properties of a packet, for example `properties("PUBLISH", ContentType="text")`."""
    made = Properties(getattr(PacketTypes, packet))
    for name, value in values.items():
        for one in value if name == "UserProperty" else [value]:
            setattr(made, name, one)  # which adds a user property, and replaces any other
    return made


def values(found: Properties | None) -> dict[str, Any]:
    """Return properties by name."""
    return {name: value for name, value in vars(found or object).items() if name not in _INTERNAL}


class PahoClient:
    """Calls return what the callback for the broker's answer gets."""

    def __init__(self, client_id: str = "", **options: Any) -> None:
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, **options)
        self.client.connect_timeout = DEADLINE_S
        self.events: defaultdict[str, Queue[tuple[Any, ...]]] = defaultdict(Queue)
        for name in ("connect", "disconnect", "message", "publish", "subscribe", "unsubscribe"):
            queue = self.events[name]
            setattr(self.client, f"on_{name}", lambda _, __, *got, queue=queue: queue.put(got))

    def event(self, name: str) -> tuple[Any, ...]:
        return self.events[name].get(timeout=DEADLINE_S)

    def connect(self, port: int, **options: Any) -> tuple[bool, str, dict[str, Any]]:
        """Connect with paho's defaults. Returns session present, reason and properties."""
        self.client.connect("127.0.0.1", port, **options)
        self.client.loop_start()
        flags, reason, found = self.event("connect")
        return flags.session_present, str(reason), values(found)

    def subscribe(self, *arguments: Any, **options: Any) -> list[str]:
        assert self.client.subscribe(*arguments, **options)[0] == 0
        return [str(reason) for reason in self.event("subscribe")[1]]

    def unsubscribe(self, *topics: str) -> list[str]:
        assert self.client.unsubscribe(list(topics))[0] == 0
        return [str(reason) for reason in self.event("unsubscribe")[1]]

    def publish(self, *arguments: Any, **options: Any) -> str:
        """Publish, and return the reason code of the acknowledgement."""
        self.client.publish(*arguments, **options)
        return str(self.event("publish")[1])

    def message(self) -> paho.MQTTMessage:
        """Return the next message."""
        return self.event("message")[0]

    def close(self) -> None:
        """Send DISCONNECT and end the thread."""
        self.client.disconnect()
        self.client.loop_stop()

    def break_off(self) -> None:
        """Close the socket without DISCONNECT, as a lost client."""
        self.client.loop_stop()
        self.client.socket().close()


@contextmanager
def paho_client(port: int, client_id: str = "", **options: Any) -> Iterator[PahoClient]:
    """Connect a client with paho's defaults, but for `options` of its constructor."""
    client = PahoClient(client_id, **options)
    try:
        assert client.connect(port)[1] == "Success"
        yield client
    finally:
        client.close()

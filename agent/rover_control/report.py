"""What an agent tells its device."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from rover_control.errors import UsageError

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

LOCAL: Final = "local/flockmq/"
REFUSED_TOPIC: Final = f"{LOCAL}refused"
_STATE: Final = tuple(f"{LOCAL}{kind}/" for kind in ("obstacle", "count", "set", "table"))
"""The prefixes of the operations that change the fleet's state. Other requests, such as a release, must not be late."""


class Message(NamedTuple):
    """An MQTT message between the agent and its device."""

    topic: str
    payload: bytes = b""
    retain: bool = False
    is_momentary: bool = False
    """Whether it describes the present moment, so that it must be dropped rather than sent late."""


class Report:
    """Collects messages for the rover's device. They are sent when the agent's method returns.

    Values may be anything that JSON can hold, and numpy's numbers and arrays.

    Args:
        readings: The prefix of the topics of the rover's readings.
    """

    def __init__(self, readings: str) -> None:
        self._readings = readings
        self.messages: list[Message] = []

    def reading(self, name: str, /, **fields: Any) -> None:
        """Report a sensor's values, as in `reading("battery", percent=80)`."""
        self._add(f"{self._readings}/{name}", _to_json(fields), is_momentary=True)

    def scan(self, name: str, detections: Iterable[Mapping[str, Any]], /, **fields: Any) -> None:
        """Report everything that a sensor sees now, even if that is nothing. The device tracks the objects."""
        scan = {"objects": list(detections), **fields}
        self._add(f"{LOCAL}scan/{name}", _to_json(scan), is_momentary=True)

    def obstacle(self, name: object, /, **fields: Any) -> None:
        """Put an object on the map, or move it, as in `obstacle("a", kind="rock", x_m=3, y_m=1)`."""
        self._add(f"{LOCAL}obstacle/{name}/report", _to_json(fields))

    def remove_obstacle(self, name: object) -> None:
        """Take an object off the map."""
        self._add(f"{LOCAL}obstacle/{name}/remove")

    def dismiss(self, name: object) -> None:
        """Say that a target is not what it seems, so that its class at that place attracts no rover again."""
        self._add(f"{LOCAL}obstacle/{name}/dismiss")

    def add_to_count(self, name: str, amount: int = 1, *, id: object = None) -> None:  # noqa: A002 - as in the operation
        """Add to a counter of the fleet. A repeated `id` counts once."""
        addition = {"amount": amount} if id is None else {"amount": amount, "id": str(id)}
        self._add(f"{LOCAL}count/{name}/add", _to_json(addition))

    def set_count(self, name: str, amount: int) -> None:
        """Set a counter of the fleet."""
        self._add(f"{LOCAL}count/{name}/set", _to_json(amount))

    def add_to_set(self, name: str, element: object) -> None:
        """Add an element to a set of the fleet."""
        self._add(f"{LOCAL}set/{name}/add", _to_json(str(element)))

    def remove_from_set(self, name: str, element: object) -> None:
        """Remove an element from a set of the fleet."""
        self._add(f"{LOCAL}set/{name}/remove", _to_json(str(element)))

    def put_record(self, table: str, key: object, /, **fields: Any) -> None:
        """Write a record into a table of the fleet, as in `put_record("holes", "h1", depth_m=4)`."""
        self._add(f"{LOCAL}table/{table}/{key}/put", _to_json(fields))

    def remove_record(self, table: str, key: object) -> None:
        """Remove a record from a table of the fleet."""
        self._add(f"{LOCAL}table/{table}/{key}/remove")

    def publish(self, topic: str, payload: Any = b"", *, retain: bool = False) -> None:
        """Publish on any MQTT topic. Text and bytes are sent as they are, and other values as JSON."""
        if isinstance(payload, str):
            payload = payload.encode()
        data = bytes(payload) if isinstance(payload, bytes | bytearray) else _to_json(payload)
        is_value = retain and not topic.startswith((LOCAL, f"{self._readings}/"))
        self._add(
            topic, data, retain=retain, is_momentary=not (is_value or topic.startswith(_STATE))
        )

    def _add(self, topic: str, payload: bytes = b"", **options: bool) -> None:
        if not topic or "+" in topic or "#" in topic:
            raise UsageError(f"{topic!r} is not a topic; use a name without + and #")
        self.messages.append(Message(topic, payload, **options))


def _as_list(value: Any) -> Any:
    if not hasattr(value, "tolist"):
        raise UsageError(
            f"a report cannot hold {value!r:.80}; convert it to a number, text, list or dictionary"
        )
    return value.tolist()


_ENCODER: Final = json.JSONEncoder(default=_as_list, separators=(",", ":"))


def _to_json(value: Any) -> bytes:
    return _ENCODER.encode(value).encode()

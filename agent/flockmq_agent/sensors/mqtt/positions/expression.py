"""Decodes foreign payloads, and runs jq expressions on them."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.payloads.floor import TRACKS_MAX
from flockmq_agent.sensors.floor.position_keys import PlacementError
from flockmq_agent.sensors.mqtt.payloads import ForeignPayloadError, parsed

__all__ = ["Expression", "decoded"]

ERROR_CHARACTERS_MAX: Final = 100
"""Maximum length of jq's error, so that the status has room for the message."""
_MISSING: Final = frozenset({"nan", "-nan", "none"})
"""What ESPHome publishes for a sensor without a value."""
_NUMBER: Final = re.compile(r"-?\d[\d.eE+-]*")
_HELD: Final = (
    r'def held($t): if has($t) then .[$t] else error("no message has come on \($t)") end;'
)


def decoded(payload: bytes) -> Any:
    """Return a payload as JSON, or else as text. Raises PlacementError."""
    try:
        content = parsed(payload, has_name=True)
    except ForeignPayloadError as error:
        raise PlacementError(str(error)) from None
    if not isinstance(content, str):
        return content
    if _NUMBER.fullmatch(content):
        with suppress(ValueError):
            return json.loads(content)
    return None if content.lower() in _MISSING else content


class Expression:
    """A compiled jq expression, which may use `$topic` and `held`.

    Args:
        text: The expression.
        key: Where device.toml has it.

    Raises:
        SensorError: The expression is invalid, or jq is not installed.
    """

    def __init__(self, text: str, key: str) -> None:
        try:
            import jq  # noqa: PLC0415 - it is not installed on 32-bit systems
        except ImportError as error:
            raise SensorError(f"{key} needs the package jq: {error}; pip install jq") from None
        try:
            self._program = jq.compile(f"{_HELD} .[0] as $topic | .[1] | {text}")
        except ValueError as error:
            reason = str(error).partition("\n")[0].removeprefix("jq: error: ")
            reason = re.sub(r" at <top-level>, (line \d+).*", r" in its \1", reason)
            raise SensorError(f"{key} is invalid: {reason}; correct it") from None

    def all(self, topic: str, content: Any) -> list[Any]:
        """Return the results for a message. Raises PlacementError."""
        try:
            results = list(islice(self._program.input_value([topic, content]), TRACKS_MAX + 1))
        except (ValueError, RecursionError) as error:
            raise PlacementError(f"jq fails: {str(error)[:ERROR_CHARACTERS_MAX]}") from None
        if len(results) > TRACKS_MAX:
            raise PlacementError(f"jq gives over {TRACKS_MAX} results; select fewer")
        return results

    def one(self, topic: str, content: Any) -> Any:
        """Return the only result; None if there is none. Raises PlacementError."""
        results = self.all(topic, content)
        if len(results) > 1:
            raise PlacementError(
                f"jq gives {len(results)} results; give one, with a scan's sightings in [ ]"
            )
        if results == [None]:
            raise PlacementError("jq gives null; check its paths, or skip the message with select")
        return results[0] if results else None

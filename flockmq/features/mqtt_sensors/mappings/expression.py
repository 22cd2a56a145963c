"""Decodes foreign payloads, and runs jq expressions on them within a budget of CPU time."""

from __future__ import annotations

import json
import math
import re
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from flockmq.features.mqtt_sensors.mappings.jq_process import JQ, JqEndedError, jq_folder
from flockmq.features.mqtt_sensors.payloads import ForeignPayloadError, parsed
from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.payloads.floor import TRACKS_MAX
from flockmq_agent.contract.position_keys import PlacementError

if TYPE_CHECKING:
    from collections.abc import Iterator

MESSAGE_BYTES_MAX: Final = 2 * 1024 * 1024
"""The largest payload: an event of Frigate with a path of 25,000 points. jq needs 25 times that in memory."""
RUN_S: Final = 0.1
"""The CPU time for one message, during which all other expressions wait. A recipe takes under a millisecond."""
RUN_S_PER_BYTE: Final = 0.25e-6
"""The further time for reading a large message, with room for a small board (an estimate)."""
CPU_FRACTION_MAX: Final = 0.5
"""The fraction of the time that one expression may take in the long run."""
BURST_S: Final = 1.0
"""For how long an expression can save up unused CPU time."""
REST_S: Final = 1.0
"""How long an expression rests after it has ended its process, so that an endless one takes a tenth of the time."""
ERROR_CHARACTERS_MAX: Final = 100
"""Maximum length of jq's error, so that the status has room for the message."""
_MISSING: Final = frozenset({"nan", "-nan", "none"})
"""What ESPHome publishes for a sensor without a value."""
_NUMBER: Final = re.compile(r"-?\d[\d.eE+-]*")
_DECLARED: Final = "\u2063"
"""An invisible character, which tells the text of `error("why")` from jq's own errors."""
_PRELUDE: Final = (
    f'def error(why): why | if type == "string" then "{_DECLARED}" + . else . end | error; '
    r'def held($t): if has($t) then .[$t] else error("no message has come on \($t)") end;'
)


class DeclaredError(PlacementError):
    """The expression has called `error("why")`: its source does not look, and so has detected nothing."""


def decoded(payload: bytes) -> Any:
    """Return a payload as JSON, or else as text. Raises PlacementError."""
    try:
        content = parsed(payload, has_name=True, bytes_max=MESSAGE_BYTES_MAX, nan_as_null=True)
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
        if jq_folder() is None:
            raise SensorError(f"{key} needs the package jq; pip install jq")
        self._text = f"{_PRELUDE} .[0] as $topic | .[1] | {text}"
        self._rests_until_s = -math.inf
        self._why_resting = ""
        try:
            failure = JQ.run(self._text, None, RUN_S, 0).failure
        except JqEndedError as error:
            raise SensorError(f"{key} cannot be compiled: {error}") from None
        if failure:
            reason = failure.partition("\n")[0].removeprefix("jq: error: ")
            reason = re.sub(r" at <top-level>, (line \d+).*", r" in its \1", reason)
            raise SensorError(f"{key} is invalid: {reason}; correct it")

    def results(self, topic: str, content: Any) -> Iterator[Any]:
        """Yield the results for a message. Raises PlacementError after those that precede a failure."""
        now_s = time.monotonic()
        if now_s < self._rests_until_s:
            raise PlacementError(f"jq fails: {self._why_resting}")
        try:
            text = json.dumps([topic, content])
            answer = JQ.run(self._text, text, RUN_S + RUN_S_PER_BYTE * len(text), TRACKS_MAX)
        except (JqEndedError, RecursionError) as error:
            self._rests_until_s, self._why_resting = time.monotonic() + REST_S, str(error)
            raise PlacementError(f"jq fails: {error}") from None
        # A token bucket: each run moves the end of the rest, which stays in the past within the quota.
        self._rests_until_s = (
            max(self._rests_until_s, now_s - BURST_S) + answer.cpu_s / CPU_FRACTION_MAX
        )
        self._why_resting = (
            "the expression uses over half of a CPU core; simplify it, or send fewer messages"
        )
        yield from answer.results
        if failure := answer.failure[:ERROR_CHARACTERS_MAX]:
            kind = DeclaredError if failure.startswith(_DECLARED) else PlacementError
            raise kind(f"jq fails: {failure.replace(_DECLARED, '')}")

    def one(self, topic: str, content: Any) -> Any:
        """Return the only result; None if there is none. Raises PlacementError."""
        results = list(self.results(topic, content))
        if len(results) > 1:
            raise PlacementError(
                f"jq gives {len(results)} results; give one, with a scan's sightings in [ ]"
            )
        if results == [None]:
            raise PlacementError("jq gives null; check its paths, or skip the message with select")
        return results[0] if results else None

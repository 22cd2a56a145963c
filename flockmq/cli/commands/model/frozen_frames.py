"""Moves a device's report of a frozen camera back to the first repeated frame. This module does no I/O.

A device notices a freeze only after `frozen_ms`. The frames until then show an earlier moment than their labels.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq_agent.contract.recording import CAMERA_TOPIC, PICTURE_TOPIC, CameraState

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from flockmq.cli.output.message_line import MessageLine

HELD_CHARACTERS_MAX: Final = 32_000_000
HELD_LINES_MAX: Final = 50_000
"""How much is read ahead while a frame repeats. Beyond this, the oldest lines pass. Lossless frames of 160 x 120
take that many characters in 20 s, which is the longest default of `frozen_ms`."""


def with_backdated_freezes(lines: Iterable[MessageLine]) -> Iterator[MessageLine]:
    """Yield the lines of a recording, with each report of a freeze before the frames that it concerns."""
    held: deque[MessageLine] = deque()
    characters, frame = 0, ""
    for line in lines:
        is_repeated = line.topic == PICTURE_TOPIC and line.payload == frame
        if not (held or is_repeated):
            yield line
        elif _reports_freeze(line):
            yield msgspec.structs.replace(line, at_ms=held[0].at_ms)
            yield from (earlier for earlier in held if earlier.topic != CAMERA_TOPIC)
            held, characters = deque(), 0
        elif line.topic == PICTURE_TOPIC and not is_repeated:
            yield from (*held, line)
            held, characters = deque(), 0
        else:
            held.append(line)
            characters += len(line.payload)
            while characters > HELD_CHARACTERS_MAX or len(held) > HELD_LINES_MAX:
                characters -= len(held[0].payload)
                yield held.popleft()
        if line.topic == PICTURE_TOPIC:
            frame = line.payload
    yield from held


def _reports_freeze(line: MessageLine) -> bool:
    if line.topic != CAMERA_TOPIC:
        return False
    try:
        return msgspec.json.decode(line.payload, type=CameraState).unnoticed_ms > 0
    except msgspec.DecodeError:
        return False

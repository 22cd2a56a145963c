"""Formats the result of `flockmq trace` as a few lines of text, with the conclusion first."""

from __future__ import annotations

from collections import Counter
from enum import StrEnum
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.output.text import count_of, duration, printable
from flockmq_broker.api.node import ReasonKind, TraceAnswer

if TYPE_CHECKING:
    from collections.abc import Iterator


class TraceState(StrEnum):
    """The outcome of querying a device."""

    ANSWERED = "answered"
    SILENT = "silent"
    """The device's status is `up`, but it cannot be reached."""
    UNSUPPORTED = "does not know trace"
    DOWN = "down"
    LOST = "lost"


class DeviceTraceResult(msgspec.Struct, omit_defaults=True):
    """The trace result for one device."""

    device: str
    state: TraceState = TraceState.SILENT
    ms: float | None = None
    """One-way latency to the device."""
    why: str = ""
    """A neighbour's reason for having no link to the device."""
    since_ms: int = 0
    """The time at which the device's status was published."""
    answer: TraceAnswer | None = None


_STATES: Final = {
    TraceState.SILENT: "is lost",
    TraceState.UNSUPPORTED: (
        "relays messages, but does not answer: it is overloaded, or is only a broker"
    ),
    TraceState.DOWN: "was stopped",
    TraceState.LOST: "is lost",
}


def lines_of(topic: str, results: list[DeviceTraceResult], now_ms: int) -> Iterator[str]:
    """Yield the text, line by line."""
    answers = [result.answer for result in results if result.answer is not None]
    count = sum(len(answer.gets) for answer in answers)
    if count:
        yield f"{topic}: {count_of(count, 'subscriber')} {'gets' if count == 1 else 'get'} it"
    elif any(result.state in {TraceState.SILENT, TraceState.UNSUPPORTED} for result in results):
        yield f"{topic}: nobody gets it on the devices that answer"
    elif any(reason.client for answer in answers for reason in answer.reasons):
        yield f"{topic}: nobody gets it"
    else:
        yield f"{topic}: nobody gets it, since nobody has subscribed"
    last = max(
        (answer.last for answer in answers if answer.last), key=lambda e: e.at_ms, default=None
    )
    if last is None:
        yield "no device remembers a message on this topic"
    else:
        ago_s = max(0, now_ms - last.at_ms) / 1000
        yield f"the last message was published on {last.origin}, {duration(ago_s)} ago"
    reason_counts = Counter(
        reason.text for answer in answers for reason in answer.reasons if not reason.client
    )
    common = [text for text, times in reason_counts.items() if times > 1 or len(answers) == 1]
    yield from map(printable, common)
    width = max(len(result.device) for result in results)
    quiet = 0
    for result in results:
        lines = _device_lines(result, common)
        quiet += not lines
        time = "" if result.ms is None else f"{result.ms:.1f} ms"
        for number, text in enumerate(lines):
            head = (result.device, time) if not number else ("", "")
            yield f"  {head[0]:{width}}  {head[1]:>9}  {printable(text)}"
    if quiet:
        yield f"  {count_of(quiet, 'device')} without a subscriber"


def _device_lines(result: DeviceTraceResult, common: list[str]) -> list[str]:
    """Return the lines about one device, without the reasons in `common`."""
    answer = result.answer
    if answer is None:
        return [_STATES[result.state] + (f": {result.why}" if result.why else "")]
    about = {
        reason.client
        for reason in answer.reasons
        if reason.why in {ReasonKind.NO_LOCAL, ReasonKind.SHARED}
    }
    return [
        *(f"{client} gets it" for client in answer.gets if client not in about),
        *(
            f"{reason.client} {reason.text}".strip()
            for reason in answer.reasons
            if reason.text not in common
        ),
    ]

"""`flockmq stops`: prints why a device's commands have stopped or fallen back. Any device passes the query on."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.cli.connection.connect import connect
from flockmq.cli.output.progress import waiting
from flockmq.cli.output.text import count_of, print_json, print_line, printable
from flockmq.features.hall.stops.records import COUNT_MAX, StopsAnswer, StopsQuery
from flockmq_agent.contract.errors import ConfigError, NoDevice, NotAcceptedError
from flockmq_agent.contract.local_topics import EXPLAIN_TOPIC, EXPLAINED_TOPIC
from flockmq_broker.api.mqtt import FAILURE
from flockmq_broker.api.runtime import time_limit
from flockmq_broker.api.topics import is_id

if TYPE_CHECKING:
    from collections.abc import Iterator

    from flockmq.cli.connection.connect import Target
    from flockmq.features.hall.stops.records import Scene, StopRecord

WAIT_S: Final = 20.0
"""Timeout for the answer: the device's call, and that of one query before it."""
_WORDS: Final = {"stop": "stopped", "fallback": "fell back", "go": "resumed"}


async def print_stops(target: Target, device: str, at: str | None, *, as_json: bool) -> None:
    """Print a device's newest records, or those of one minute and the state in which that began.

    Raises:
        ConfigError: The name or the time is malformed.
        NoDevice: There is no answer, or the device records no stops.
        NotAcceptedError: This client may not ask.
    """
    if not is_id(device):
        raise ConfigError(
            f"{device!r} is not a valid device id; use 1 to 32 characters of a-z, 0-9 and -"
        )
    if at is None:
        records = await _ask(target, StopsQuery(device))
    else:
        start_ms = minute_ms(at, datetime.now())  # noqa: DTZ005 - local time, as the user means it
        stops = await _ask(target, StopsQuery(device, start_ms + 60_000, COUNT_MAX))
        before = {stop.topic: stop for stop in stops if stop.at_ms < start_ms}
        records = [stop for stop in stops if stop.at_ms >= start_ms or stop is before[stop.topic]]
    if as_json:
        print_json({"device": device, "records": records})
        return
    for record in records:
        for line in _lines(record):
            print_line(printable(line))
    if not records:
        print_line(f"the history of {device} has no record up to that time")


def minute_ms(text: str, now: datetime) -> int:
    """Return the start of a minute of local time. Without a date, it is the last such minute."""
    with suppress(ValueError, OverflowError):
        has_date = "-" in text
        form = "%Y-%m-%d %H:%M"
        start = datetime.strptime(text if has_date else f"{now.date()} {text}", form)  # noqa: DTZ007 - as above
        if start > now and not has_date:
            start -= timedelta(days=1)
        if start <= now and start.timestamp() >= 0:
            return int(start.timestamp()) * 1_000
    raise ConfigError(
        f'--at {text!r} is not a time in the past; write 14:02, or "{now.date()} 14:02"'
    )


async def _ask(target: Target, query: StopsQuery) -> list[StopRecord]:
    async with connect(target) as client:
        await client.subscribe(EXPLAINED_TOPIC)
        if (
            await client.send(EXPLAIN_TOPIC, msgspec.json.encode(query), 1, retained=False)
            >= FAILURE
        ):
            raise NotAcceptedError(
                f"the device on {target} refuses {EXPLAIN_TOPIC}; use an operator's --user or --identity, "
                "or the dashboard"
            )
        with suppress(TimeoutError), waiting(f"waiting for {query.device}"):
            async with time_limit(WAIT_S):
                async for message in client.messages:
                    try:
                        answer = msgspec.json.decode(message.payload, type=StopsAnswer)
                    except ValueError:  # the answer to another client's malformed query
                        continue
                    if answer.query != query:
                        continue
                    if answer.problem:
                        raise NoDevice(printable(answer.problem))
                    return answer.records
    raise NoDevice(
        f"the broker on {target} does not answer; choose a flockmq device with --host and --port"
    )


def _lines(record: StopRecord) -> Iterator[str]:
    if record.skipped:
        yield f"({count_of(record.skipped, 'change')} of {record.topic} not recorded, to reduce disk wear)"
    at = datetime.fromtimestamp(record.at_ms / 1e3).isoformat(" ", "milliseconds")  # noqa: DTZ006 - as above
    why = record.why and f": {record.why}"
    what = (
        f"was released by {record.released_by}, while it had"
        if record.released_by
        else f"{_WORDS[record.state]} with"
    )
    yield f"{at}  {record.topic} {what} {record.value:g}{why}"
    if record.model and record.state != "go":
        yield f"  model {record.model}"
    earlier = f", {record.inputs_age_ms} ms earlier" if record.inputs_age_ms else ""
    for name, numbers in record.inputs.items():
        yield f"  input {name}{earlier}: " + " ".join(
            "nan" if x is None else f"{x:g}" for x in numbers
        )
    if record.scene is not None:
        yield from _scene_lines(record.scene)
    if record.is_brief:
        yield "  (details not recorded, to reduce disk wear)"


def _scene_lines(scene: Scene) -> Iterator[str]:
    if scene.pose:
        yield f"  pose {tuple(scene.pose)} in {scene.frame}"
    for scene_object in scene.objects:
        away = "" if scene_object.distance_m is None else f", {scene_object.distance_m:g} m away"
        by = f"{'lost' if scene_object.is_lost else 'seen'} by {', '.join(scene_object.observers)}"
        yield (
            f"  {scene_object.kind} {scene_object.name} at {scene_object.position}{away}, "
            f"{by if scene_object.observers else 'remembered'}"
        )
    if scene.more_objects:
        yield f"  and {count_of(scene.more_objects, 'more object')}"
    for observer in scene.observers:
        flaw = observer.flaw and f" ({observer.flaw})"
        yield f"  observer {observer.name}{flaw} scanned {observer.age_ms} ms earlier"

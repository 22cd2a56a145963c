"""A sensor that replays a road junction's recorded traffic second by second, or faster.

Second `n` of the trace comes at `started_ms + n * 1000 / speed` of the wall clock, plus a fraction of a second that
differs between junctions, like real cameras. So all devices agree on the second, and a restarted one continues where
the others are. At its end the trace starts again, while ticks continue to increase.

An invalid line is skipped and counted. A missing trace, or one without a valid line, raises `SensorError` at the
start.
"""

from __future__ import annotations

import asyncio
import gzip
import re
import time
import zlib
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import SensorError
from flockmq_agent.contract.messages import JunctionReading
from flockmq_agent.contract.text.typed_values import exists, is_in_seconds, whole_numbers
from flockmq_agent.core.config.sensor_options import read_options
from flockmq_agent.core.interfaces.sensor import Observation, Sighting
from flockmq_agent.core.optional_names.default_application import DATA_FOLDER
from flockmq_broker.api.errors import TextFileError
from flockmq_broker.api.runtime import decode_text, get_logger

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping

logger = get_logger(__name__)

APPROACHES: Final = ("n", "e", "s", "w")
OUTWARDS: Final = ((0, 1), (1, 0), (0, -1), (-1, 0))
"""For each approach: the direction from the junction along its road."""
STOP_LINE_M: Final = 10.0
"""The distance from a junction's centre to its stop lines, from which a trace measures."""
LANES_M: Final = (2.0, 5.5)
"""The distance of each lane from the middle of the road. A trace has no lanes, so a vehicle's id chooses one."""
FRAME: Final = "city"
SLEEP_S_MAX: Final = 1.0
"""The sensor checks the wall clock at least this often: a device may start with a clock in 1970."""
TRACE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Maximum uncompressed size: ten hours of a busy junction. Also stops gzip bombs."""

_Coordinate: TypeAlias = Annotated[float, Meta(ge=-800, le=800)]
"""Metres. The queues then stay within a floor's default extent."""
_GZIP: Final = b"\x1f\x8b"
_COMMENT: Final = re.compile(r"\s*(#|//|$)")


class TraceOptions(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`[sensor.options]` of a trace."""

    junction: str = ""
    """Name of the trace; default: the device's id."""
    directory: str = ""
    """Folder of the traces; default: the traces shipped with flockmq."""
    speed: Annotated[float, Meta(gt=0, le=100)] = 1.0
    """Trace seconds per second."""
    started_ms: Annotated[int, Meta(ge=0)] = 0
    """Wall time of the trace's second 0, in milliseconds since 1970; 0: when the sensor starts."""
    ttl_ms: Annotated[int, Meta(ge=1_000, le=3_600_000)] = 60_000
    """How long other devices keep an obstacle that is not reported again."""
    centre_m: tuple[_Coordinate, _Coordinate] | None = None
    """The junction's x and y in the frame `city`. With it, vehicles have coordinates, and appear on the map."""


class Line(msgspec.Struct, frozen=True):
    """One second of a trace."""

    phase: int
    standing: tuple[int, ...]
    vehicles: tuple[int, ...]
    speed_mps: tuple[float, ...]
    stopped: tuple[tuple[str, int, float], ...]


_decode: Final = msgspec.json.Decoder(Line).decode


def shipped_traces() -> Path:
    """Return the folder of the traces that ship with flockmq."""
    return DATA_FOLDER / "recordings"


def make(device: str, options: Mapping[str, Any]) -> TraceSensor:
    """Create the trace sensor of a device.

    Raises:
        SensorError: An option is invalid, or there is no such trace.
    """
    chosen = read_options(options, TraceOptions, "docs/reference/keys.md")
    if is_in_seconds(chosen.started_ms):
        raise SensorError(
            "[sensor.options]: started_ms is in seconds; write milliseconds since 1970"
        )
    directory = Path(chosen.directory) if chosen.directory else shipped_traces()
    junction = chosen.junction or device
    return TraceSensor(junction, _lines(directory, junction), chosen)


def _lines(directory: Path, junction: str) -> list[bytes]:
    """Return a trace's JSON lines, one for each second.

    Raises:
        SensorError: There is no such trace, or it has no valid line.
    """
    path = directory / f"{junction}.jsonl.gz"
    unpacked = path.with_suffix("")
    if exists(unpacked) and not exists(path):
        path = unpacked
    try:
        with path.open("rb") as packed:
            is_packed = packed.read(len(_GZIP)) == _GZIP
        with gzip.open(path) if is_packed else path.open("rb") as file:
            data = file.read(TRACE_BYTES_MAX + 1)
    except FileNotFoundError:
        there = sorted({p.name.partition(".jsonl")[0] for p in directory.glob("*.jsonl*")})
        raise SensorError(
            f"there is no trace {path}; set junction in [sensor.options] to one of: "
            f"{', '.join(there) or 'none in that directory'}; a sensor of your own needs source (a camera), "
            "readings (MQTT) or factory in [[sensor]]"
        ) from None
    except PermissionError as error:
        raise SensorError(
            f"the trace {path} cannot be read: {error.strerror}; let the user who runs flockmq read it"
        ) from None
    except (OSError, EOFError, zlib.error) as error:
        raise SensorError(f"the trace {path} cannot be read: {error}; record it again") from None
    if len(data) > TRACE_BYTES_MAX:
        raise SensorError(f"the trace {path} unpacks to more than {TRACE_BYTES_MAX} bytes")
    try:
        text = decode_text(data, f"the trace {path}")
    except TextFileError as error:
        raise SensorError(str(error)) from None
    lines = [line.encode() for line in text.splitlines() if _COMMENT.match(line) is None]
    if not lines:
        raise SensorError(f"the trace {path} is empty; record it again")
    problems = []
    for number, line in enumerate(lines, 1):
        try:
            _second(line)
        except msgspec.MsgspecError as error:
            problems.append(f"second {number}: {error}")
    if len(problems) == len(lines):
        raise SensorError(f"the trace {path} cannot be read: {problems[0]}; record it again")
    if problems:
        logger.warning("%s: %d invalid seconds are skipped; %s", path, len(problems), problems[0])
    return lines


def _second(line: bytes) -> Line:
    """Decode one second of a trace; `1.0` counts as a whole number."""
    try:
        return _decode(line)
    except msgspec.ValidationError:
        return msgspec.convert(whole_numbers(msgspec.json.decode(line)), Line)


class TraceSensor:
    """Replays one junction."""

    def __init__(self, junction: str, lines: list[bytes], options: TraceOptions) -> None:
        self._lines = lines
        self._tick_ns = int(1e9 / options.speed)
        self._offset_ns = zlib.crc32(junction.encode()) % 1000 * self._tick_ns // 1000
        self._started_ms = options.started_ms
        self._centre_m = options.centre_m
        self.ttl_ms = options.ttl_ms
        self.unreadable = 0

    async def observations(self) -> AsyncIterator[Observation]:
        """Yield an observation for every tick, without end."""
        begun_ns = time.monotonic_ns()
        tick = self._next_tick(begun_ns)
        while True:
            while (
                wait_ns := self._start_ns(begun_ns) + tick * self._tick_ns - time.monotonic_ns()
            ) > 0:
                if wait_ns > self._tick_ns + SLEEP_S_MAX * 1e9:  # the wall clock was set back
                    tick = self._next_tick(begun_ns)
                await asyncio.sleep(min(wait_ns / 1e9, SLEEP_S_MAX, self._tick_ns / 1e9))
            observation = self._observe(tick)
            if observation is not None:
                yield observation
            # After a delay, or a corrected wall clock, continue with the current second.
            tick = max(tick + 1, (time.monotonic_ns() - self._start_ns(begun_ns)) // self._tick_ns)

    def _next_tick(self, begun_ns: int) -> int:
        """Return the first second that has not begun."""
        return max(0, -((self._start_ns(begun_ns) - time.monotonic_ns()) // self._tick_ns))

    def _start_ns(self, begun_ns: int) -> int:
        """Return when second 0 was, on the monotonic clock; never after the sensor's start."""
        start_ns = begun_ns
        if self._started_ms:
            ago_ns = time.time_ns() - self._started_ms * 1_000_000
            start_ns = min(begun_ns, time.monotonic_ns() - ago_ns)
        return start_ns + self._offset_ns

    def _sighting(self, vehicle: str, approach: int, distance_m: float) -> Sighting:
        if self._centre_m is None:
            return Sighting(vehicle, "vehicle", APPROACHES[approach], distance_m)
        (x, y), (dx, dy) = self._centre_m, OUTWARDS[approach]
        along_m, right_m = STOP_LINE_M + distance_m, LANES_M[zlib.crc32(vehicle.encode()) % 2]
        x, y = x + along_m * dx - right_m * dy, y + along_m * dy + right_m * dx
        return Sighting(vehicle, "vehicle", APPROACHES[approach], distance_m, x, y, frame=FRAME)

    def _observe(self, tick: int) -> Observation | None:
        try:
            line = _second(self._lines[tick % len(self._lines)])
            sightings = tuple(self._sighting(*vehicle) for vehicle in line.stopped)
        except (msgspec.MsgspecError, IndexError):
            self.unreadable += 1
            return None
        reading = JunctionReading(
            tick_s=float(tick),
            phase=line.phase,
            standing=line.standing,
            vehicles=line.vehicles,
            speed_mps=line.speed_mps,
            at_ms=time.time_ns() // 1_000_000,
        )
        return Observation(time.monotonic_ns(), reading, sightings)

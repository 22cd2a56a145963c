"""The line protocol between the demo and its device processes.

A device writes one JSON array of records per turn of its event loop. A record is an array that starts with its tag. The
demo writes one JSON object for each command; the answer repeats its `number`. A malformed line raises
`MalformedLineError`.
"""

from __future__ import annotations

from typing import Any

import msgspec

from flockmq_broker.api.errors import FlockmqError


class MalformedLineError(FlockmqError):
    """A line is malformed."""


class _Record(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A record from a device. Times are monotonic nanoseconds, which all processes share."""


class EventPublished(_Record, frozen=True, tag="p"):
    """The mesh acknowledged an obstacle event of this device."""

    key: str
    published_ns: int
    acknowledged_ns: int


class EventReceived(_Record, frozen=True, tag="a"):
    """Another device's obstacle event was delivered in order, to the world and to subscribers."""

    origin: str
    key: str
    applied_ns: int
    rebuild: bool


class EventPreviewed(_Record, frozen=True, tag="preview"):
    """Another device's obstacle event has reached the world ahead of a backlog."""

    origin: str
    key: str
    applied_ns: int


class DecisionMade(_Record, frozen=True, tag="d"):
    """An inference has finished."""

    at_ns: int
    latency_ns: int


class ForecastScored(_Record, frozen=True, tag="j"):
    """A forecast was compared with the actual values. Contains sums of absolute errors."""

    error: float
    persistence_error: float
    values: int


class ModelActive(_Record, frozen=True, tag="m"):
    """The device now uses this model version."""

    name: str
    version: str
    sha256: str


class LinkChanged(_Record, frozen=True, tag="l"):
    """A link went up or down."""

    peer: str
    up: bool
    at_ns: int


class DeviceReady(_Record, frozen=True, tag="r"):
    """The device has started."""

    at_ns: int


class FaultRequested(_Record, frozen=True, tag="w"):
    """An operator has requested a fault injection on the device's web page."""

    drill: str
    subject: str


class StartFailed(_Record, frozen=True, tag="x"):
    """The device cannot start; `reason` is shown to the user."""

    reason: str


class CommandResult(_Record, frozen=True, tag="n", gc=True):
    """The result of a command."""

    number: int
    at_ns: int
    value: Any
    problem: str | None


Record = (
    EventPublished
    | EventReceived
    | EventPreviewed
    | DecisionMade
    | ForecastScored
    | ModelActive
    | LinkChanged
    | DeviceReady
    | FaultRequested
    | StartFailed
    | CommandResult
)


class _Command(msgspec.Struct, frozen=True, kw_only=True, tag_field="cmd", gc=False):
    """A command to a device."""

    number: int = 0
    """Request id, repeated in the answer."""


class BlockPeers(_Command, frozen=True, tag="silence"):
    """Block all traffic with these neighbours."""

    peers: tuple[str, ...]


class AllowPeers(_Command, frozen=True, tag="restore"):
    """Allow all traffic again."""


class PublishModel(_Command, frozen=True, tag="publish_model"):
    """Publish a model version to the fleet."""

    signed: str
    """The signed manifest, as published."""


class StopSensors(_Command, frozen=True, tag="stop_sensors"):
    """Stop publishing observations."""


class GetStatus(_Command, frozen=True, tag="report"):
    """Return the device's status."""


class GetClock(_Command, frozen=True, tag="clock"):
    """Return the current hybrid time."""


class GetDigest(_Command, frozen=True, tag="digest"):
    """Return the digest of the world at a hybrid time."""

    clock: int


class StopDevice(_Command, frozen=True, tag="stop"):
    """Stop the device."""


Command = (
    BlockPeers
    | AllowPeers
    | PublishModel
    | StopSensors
    | GetStatus
    | GetClock
    | GetDigest
    | StopDevice
)

_encode = msgspec.json.Encoder().encode
_decode_records = msgspec.json.Decoder(list[Record]).decode
_commands: msgspec.json.Decoder[Command] = msgspec.json.Decoder(Command)


def write_records(records: list[Record]) -> bytes:
    """Encode records as one line."""
    return _encode(records) + b"\n"


def read_records(line: bytes) -> list[Record]:
    """Decode a line of records.

    Raises:
        MalformedLineError: The line is malformed.
    """
    try:
        return _decode_records(line)
    except msgspec.MsgspecError as error:
        raise MalformedLineError(f"malformed records: {error}") from None


def write_command(command: Command) -> bytes:
    """Encode a command as one line."""
    return _encode(command) + b"\n"


def read_command(line: bytes) -> Command:
    """Decode a command.

    Raises:
        MalformedLineError: The line is malformed.
    """
    try:
        return _commands.decode(line)
    except msgspec.MsgspecError as error:
        raise MalformedLineError(f"malformed command: {error}") from None

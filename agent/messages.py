"""Payloads of the topic contract: a type for each topic class, a JSON decoder and an encoder.

Decides whether a payload is valid for its topic class. Field names include their unit and types their range. Unknown
fields are ignored, so that newer versions can add some.
Assumes nothing about a payload: NaN, huge numbers, deep nesting, wrong types and invalid UTF-8 are all rejected.
On failure: `PayloadInvalid`, one line that names the field. Writers get it too, before they publish.
"""

from codecs import BOM_UTF8
from collections.abc import Mapping
from types import MappingProxyType
from typing import Annotated, Any, Final, Literal, TypeAlias

import msgspec
import orjson
from msgspec import Meta

from flockmq.agent.config.typed_values import is_in_seconds, whole_numbers
from flockmq.agent.limits import (
    COUNT_MAX,
    DOTS_MAX,
    LABEL_CHARACTERS_MAX,
    PAYLOAD_BYTES_MAX,
    READING_LEVELS_MAX,
    REASON_CHARACTERS_MAX,
    REPLICAS_MAX,
    TASKS_MAX,
)
from flockmq.agent.payloads.alert import Alert
from flockmq.agent.payloads.base import (
    AtMs,
    DurationMs,
    Id,
    Incarnation,
    Payload,
    SensorSecond,
    Sha256,
    Tally,
    Version,
    is_deeper,
)
from flockmq.agent.payloads.counted import Count, Hourly
from flockmq.agent.payloads.junction import Reading
from flockmq.agent.payloads.lesson import Lesson
from flockmq.agent.payloads.resources import Offer, Resources
from flockmq.agent.text.written_values import may_have_long_number, read_json
from flockmq.broker.json_text import to_builtins, write_json
from flockmq.broker.signing.model_envelope import ENVELOPE_BYTES_MAX
from flockmq.broker.topics import COUNTER_MAX, REFUTATION_BITS, TTL_MS_MAX

__all__ = [
    "Alert",
    "Count",
    "Heartbeat",
    "Hourly",
    "Inference",
    "Lesson",
    "Link",
    "Measurement",
    "Message",
    "Model",
    "ModelState",
    "ModelStatus",
    "Obstacle",
    "Offer",
    "Payload",
    "PayloadInvalid",
    "Reading",
    "Resources",
    "SignedModel",
    "Status",
    "TaskSet",
    "decode",
    "encode",
    "encode_reading",
    "read_fields",
]


Message = Payload
"""The name of `Payload` in release 0.1.0."""


class PayloadInvalid(ValueError):
    """A payload is not valid for its topic class; the text is one line with the reason."""


ModelState: TypeAlias = Literal[
    "missing", "waiting", "held", "watched", "active", "failed", "rolled-back", "refused"
]
Coordinate: TypeAlias = Annotated[float, Meta(ge=-1e8, le=1e8)]
"""Metres; the range includes coordinates from the Earth's centre."""


Output: TypeAlias = Annotated[float, Meta(ge=-3.5e38, le=3.5e38)]
"""The range of float32. Release 0.1.0 refuses values beyond a million."""


class Heartbeat(Payload, frozen=True):
    """Shows that a device is running."""

    at_ms: AtMs
    """Wall time of the writer, milliseconds since 1970."""
    incarnation: Incarnation
    """Number of the device's current start."""
    uptime_s: Annotated[float, Meta(ge=0, le=1e10)]
    """Seconds since the device started."""
    links: Annotated[int, Meta(ge=0, le=1_000)]
    """Number of connected neighbours."""
    sequence: Tally
    """Counts the heartbeats of this incarnation."""


class Status(Payload, frozen=True):
    """Whether a device is up, ranked by (incarnation, refutation)."""

    state: Literal["up", "down", "lost"]
    """`down`: the device has stopped. `lost`: a neighbour cannot reach it; the device may refute that."""
    incarnation: Incarnation
    """The incarnation that this is about."""
    refutation: Annotated[int, Meta(ge=0, lt=2**REFUTATION_BITS)]
    """How often the device has refuted `lost` in this incarnation."""
    at_ms: AtMs
    """Wall time of the writer, milliseconds since 1970."""
    by: Id
    """The device that published it."""


class Obstacle(Payload, frozen=True, omit_defaults=True):
    """An obstacle appears, is still present, or is gone."""

    kind: Annotated[str, Meta(min_length=1, max_length=32)]
    """What it is, in the observer's words."""
    state: Literal["present", "gone"]
    """`gone` removes the obstacle."""
    approach: Annotated[str, Meta(max_length=8)]
    """Which way it lies, in the observer's words; may be empty."""
    distance_m: Annotated[float, Meta(ge=0, le=10_000)]
    """Distance from the observer, metres."""
    version: Annotated[int, Meta(ge=0, le=COUNTER_MAX)]
    """Increases with every event of this obstacle; the highest wins. Starts above those of earlier incarnations."""
    at_ms: AtMs
    """Wall time of the observation, milliseconds since 1970."""
    ttl_ms: Annotated[int, Meta(ge=1, le=TTL_MS_MAX)]
    """Time from publish to expiry. The latest expiry among an obstacle's events counts: see topics.md."""
    x_m: Coordinate | None = None
    y_m: Coordinate | None = None
    z_m: Coordinate | None = None
    """Position, metres, if the observer knows it."""
    frame: Annotated[str, Meta(max_length=32)] = ""
    """Coordinate frame of `x_m`, `y_m` and `z_m`, in the observer's words."""
    zones: Annotated[tuple[Id, ...], Meta(max_length=32)] = ()
    """The observer's zones that it is in."""


Replica: TypeAlias = Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,32}:(0|[1-9][0-9]{0,9})\Z")]
Dot: TypeAlias = tuple[Replica, Annotated[int, Meta(ge=1, le=COUNT_MAX)]]


class TaskSet(Payload, frozen=True):
    """One device's replica of an observed-remove set of tasks."""

    elements: Annotated[
        dict[
            Annotated[str, Meta(min_length=1, max_length=64)],
            Annotated[tuple[Dot, ...], Meta(min_length=1, max_length=DOTS_MAX)],
        ],
        Meta(max_length=TASKS_MAX),
    ]
    """Task to the dots of its additions. A replica is written `device:incarnation`."""
    context: Annotated[
        dict[Replica, Annotated[int, Meta(ge=1, le=COUNT_MAX)]], Meta(max_length=REPLICAS_MAX)
    ]
    """Replica to the number of its additions that this device has seen, removed ones included."""

    def __post_init__(self) -> None:
        """Reject a dot outside the context: a join could neither keep nor drop it."""
        for dots in self.elements.values():
            for replica, number in dots:
                if number > self.context.get(replica, 0):
                    raise ValueError(f"dot {replica} {number} is missing from the context")


class Model(Payload, frozen=True):
    """The identity of a model's current version; `agent.models.package.manifest` has the rest of the manifest."""

    site: Id
    """The site, as in the topic."""
    name: Id
    """The model's name, as in the topic."""
    version: Version
    """Version name for people."""
    counter: Annotated[int, Meta(ge=1, le=COUNTER_MAX)]
    """Increases with every publish. Devices reject a counter below the highest that they have seen."""


class SignedModel(Payload, frozen=True):
    """A manifest with its signature (`broker.signing.model_envelope`), ranked by its counter."""

    manifest: Model


class ModelStatus(Payload, frozen=True, omit_defaults=True):
    """The state of a model version on a device."""

    name: Id
    """The model's name, as in the topic."""
    version: Version
    """The version that this is about."""
    manifest: Sha256
    """SHA-256 of the manifest that this is about, hexadecimal; two manifests may have the same version."""
    sha256: Sha256
    """SHA-256 of the version's file for this device, hexadecimal."""
    state: ModelState
    """`missing`: the files are not here yet. `waiting`: canaries run it first. `held`: a canary rolled it back.
    `watched`: it runs and is being checked. `active`: it runs and has passed. `failed`: it could not be started.
    `rolled-back`: it ran and was replaced by the version before. `refused`: the manifest is not valid here.
    """
    reason: Annotated[str, Meta(max_length=REASON_CHARACTERS_MAX)]
    """Why it is not active; empty when it is."""
    at_ms: AtMs
    """Wall time of the writer, milliseconds since 1970."""
    running: Version | None
    """The version that runs now; null if none."""
    refused: Annotated[dict[Annotated[str, Meta(max_length=32)], Tally], Meta(max_length=64)]
    """How many versions were refused, not fetched, failed or rolled back since the device started, by reason."""
    errors: dict[Version, Annotated[float, Meta(ge=0)]] = msgspec.field(default_factory=dict)
    """Mean error of the forecasts of each version on this device, if it measures what came true."""


class Inference(Payload, frozen=True, omit_defaults=True):
    """The output of a device's model."""

    name: Id
    """The model's name, as in the topic."""
    version: Version
    """The version that ran."""
    tick_s: SensorSecond
    """Second of the observation, on the sensor's clock."""
    horizon_s: Annotated[float, Meta(ge=0, le=86_400)]
    """How many seconds after `tick_s` the forecast is for."""
    forecast: Annotated[tuple[Output, ...], Meta(max_length=16)]
    """The model's outputs, in its own units and order."""
    latency_ms: DurationMs
    """From the capture of the reading to the decision."""
    state_age_ms: DurationMs
    """Age of the oldest value from another device that was used."""
    at_ms: AtMs
    """Wall time of the writer, milliseconds since 1970."""
    by: Annotated[str, Meta(max_length=32)] = ""
    """The device whose worker answered; empty if it was this one."""
    kind: Literal["full", "student", "cached"] = "full"
    """`student`: a smaller model answered. `cached`: an earlier answer to the same input."""
    outputs: dict[str, Any] = msgspec.field(default_factory=dict)
    """All outputs by name, complete and not rounded, as arrays in the model's shapes; see topics.md."""
    label: Annotated[str, Meta(max_length=LABEL_CHARACTERS_MAX)] = ""
    """What people have taught that such outputs show; empty without `[learn]`."""

    def __post_init__(self) -> None:
        """Reject outputs that the world's report could not show."""
        if is_deeper(self.outputs, READING_LEVELS_MAX):
            raise ValueError("outputs are nested too deep")


class Link(Payload, frozen=True):
    """The state of a device's link to a neighbour."""

    state: Literal["up", "down"]
    """Whether the link is established."""
    rtt_ms: DurationMs | None
    """Round-trip time; null while unknown."""
    at_ms: AtMs
    """Wall time of the writer, milliseconds since 1970."""


class Measurement(Payload, frozen=True):
    """A sensor's reading with fields of its own."""

    values: Mapping[str, Any]


_TYPES: Final[dict[str, type[Payload]]] = {
    "heartbeat": Heartbeat,
    "status": Status,
    "obstacle": Obstacle,
    "count": Count,
    "hourly": Hourly,
    "task": TaskSet,
    "model": SignedModel,
    "model-status": ModelStatus,
    "resources": Resources,
    "sensor": Reading,
    "inference": Inference,
    "link": Link,
    "alert": Alert,
    "lesson": Lesson,
}
_BY_PROGRAMS: Final = frozenset({"obstacle", "count", "task", "sensor", "inference"})
"""Topic classes that users' programs write. Only flockmq writes the others."""
_NAMES: Final = {kind: name for name, kind in _TYPES.items()}
_READING_FIELDS: Final = frozenset(Reading.__struct_fields__)
_READERS: Final = {name: msgspec.json.Decoder(kind).decode for name, kind in _TYPES.items()}


def decode(class_name: str, payload: bytes) -> Payload:
    """Decode and validate a payload.

    Args:
        class_name: The topic class, `broker.topics.TopicClass.name`.
        payload: The payload as published.

    Raises:
        PayloadInvalid: It is not valid for that class.
        KeyError: The class has no typed payload: calls, chunks and everything outside `flock/`.
    """
    read = _READERS[class_name]
    bytes_max = ENVELOPE_BYTES_MAX if class_name == "model" else PAYLOAD_BYTES_MAX
    if len(payload) > bytes_max:
        raise PayloadInvalid(f"{class_name}: {len(payload)} bytes; send at most {bytes_max}")
    try:
        if not payload.isascii():
            payload.decode()  # msgspec does not check the text of fields that it skips
        try:
            message = read(payload)
        except msgspec.ValidationError as error:
            # Raised here, since an exception that a function got as an argument would keep all values in memory.
            if class_name not in _BY_PROGRAMS or "`int`, got `float`" not in str(error):
                raise
            message = _read_whole_numbers(class_name, payload)
    except UnicodeDecodeError:
        raise PayloadInvalid(f"{class_name}: not UTF-8; send JSON in UTF-8") from None
    except msgspec.MsgspecError as error:
        measurement = _read_measurement(payload) if class_name == "sensor" else None
        if measurement is not None:
            return measurement
        if payload.startswith(BOM_UTF8):
            raise PayloadInvalid(
                f"{class_name}: it begins with a byte-order mark; save the file as UTF-8 without one"
            ) from None
        reason = _one_line(str(error))
        if "$.at_ms" in reason:
            reason += "; send milliseconds since 1970"
        raise PayloadInvalid(f"{class_name}: {reason}") from None
    except RecursionError:
        raise PayloadInvalid(f"{class_name}: nested too deep; send a flat object") from None
    at_ms = getattr(message, "at_ms", None) if class_name in _BY_PROGRAMS else None
    if at_ms is not None and is_in_seconds(at_ms):
        raise PayloadInvalid(f"{class_name}: at_ms is in seconds; send milliseconds since 1970")
    return message


def _read_whole_numbers(class_name: str, payload: bytes) -> Payload:
    """Decode a refused payload of a user's program again, in which `60000.0` and `6e4` count as whole numbers."""
    value = whole_numbers(msgspec.json.decode(payload))
    try:
        return msgspec.convert(value, _TYPES[class_name])
    except msgspec.ValidationError as error:
        if "`int`, got `float`" not in str(error):
            raise
        raise msgspec.ValidationError(f"{error}; round it to a whole number") from None


def _read_measurement(payload: bytes) -> Measurement | None:
    """Return a sensor's reading with fields of its own; None if it has all fields of `Reading`, or is no object."""
    values = read_fields(payload)
    if values is None or values.keys() >= _READING_FIELDS:
        return None
    return Measurement(values=MappingProxyType(values))


def read_fields(payload: bytes) -> dict[str, Any] | None:
    """Return all fields of a reading; None if it is no JSON object.

    Raises:
        PayloadInvalid: It is nested too deep.
    """
    try:
        values = orjson.loads(payload)
    except orjson.JSONDecodeError:
        return None
    if not isinstance(values, dict):
        return None
    brackets = payload.count(b"{") + payload.count(b"[")
    if brackets > READING_LEVELS_MAX and is_deeper(values, READING_LEVELS_MAX):
        raise PayloadInvalid(f"sensor: nested deeper than {READING_LEVELS_MAX} levels")
    return values


def encode(message: Payload) -> bytes:
    """Return the JSON payload of a message.

    Raises:
        PayloadInvalid: The message is outside its own ranges, which is a defect of its writer.
    """
    if isinstance(message, Measurement):
        return encode_reading(message.values)
    name = _NAMES[type(message)]
    try:
        # A copy: what orjson returns keeps the page that it was written into for as long as it lives (measured: 4 KB).
        payload = bytes(memoryview(orjson.dumps(message, default=to_builtins)))
    except TypeError as error:
        raise PayloadInvalid(f"{name}: {_one_line(str(error))}") from None
    decode(name, payload)
    if b'_m":null' in payload:
        raise PayloadInvalid(f"{name}: a coordinate is NaN or infinite")  # orjson writes null
    return payload


def encode_reading(reading: object) -> bytes:
    """Return the JSON payload of a sensor's reading: a mapping, msgspec struct or dataclass.

    Raises:
        PayloadInvalid: It is no JSON object, is too large, or holds NaN or infinity.
    """
    try:
        text = write_json(reading)
        if may_have_long_number(text):
            text = write_json(read_json(text))
        payload = text.encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise PayloadInvalid(f"sensor: {_one_line(str(error))}") from None
    decode("sensor", payload)
    return payload


def _one_line(text: str) -> str:
    return " ".join(text.split())[:REASON_CHARACTERS_MAX]

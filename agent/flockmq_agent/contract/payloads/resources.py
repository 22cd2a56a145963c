"""`Resources`: the payload with a device's resource usage and the models that it serves to other devices."""

from typing import Annotated, Final, Literal, Self

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import (
    AGENTS_MAX,
    MODELS_READ_MAX,
    POWER_W_MAX,
    RELEASE_CHARACTERS_MAX,
    RULES_MAX,
    RUNTIME_CHARACTERS_MAX,
    SENSOR_STATE_CHARACTERS_MAX,
    SENSORS_MAX,
    SERVED_MAX,
)
from flockmq_agent.contract.payloads.base import (
    AtMs,
    DurationMs,
    Id,
    Megabytes,
    NonNegativeInt,
    Payload,
    Sha256,
    Version,
)
from flockmq_agent.contract.payloads.command import COMMANDS_MAX, CommandStatus
from flockmq_agent.contract.payloads.problem import PROBLEMS_SENT_MAX, Problem, Short, Text
from flockmq_agent.contract.typed_names import TypedName

MODEL_NAME_CHARACTERS_MAX: Final = 64
"""Maximum length of a model's name, or of its file's. The names of Coral's detector files have about 50."""
STOP_REASONS_MAX: Final = 8
"""Maximum reasons for which one robot may not move: twice the present number of causes."""
GRANTS_MAX: Final = 64
"""Maximum requests for a permit that one message grants, which take 1 kB. The others follow in the next message."""
ORDERS_MAX: Final = 64
"""Maximum stops and `go`s that a device keeps. It normally has one, and one more for each side of a partition."""
STOP_OFF: Final = "off"
"""`stop` of a rover that no operator has stopped."""
STOP_ON: Final = "on"
"""`stop` of a rover that an operator has stopped, once its agent has reported that the motors have stopped."""
STOP_UNHEARD: Final = "unheard"
"""Like `STOP_ON`, but the agent has not reported that."""


class ModelUse(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A model that a device uses beside that of `[model]`: a camera's detector, or a shared model."""

    name: Annotated[str, Meta(max_length=MODEL_NAME_CHARACTERS_MAX)]
    """The published model's name, or the name of its file."""
    runtime: Annotated[str, Meta(max_length=RUNTIME_CHARACTERS_MAX)] = ""
    """The runtime that runs it on this device; empty if none does."""
    helper: Id | None = None
    """The device that has answered last, if the model is offloaded."""
    ms: DurationMs | None = None
    """For a detector: the time from the last examined frame to its result."""

    @classmethod
    def of(cls, name: str, runtime: str) -> Self:
        """Return the use of a model on this device, with texts that are short enough to be published."""
        return cls(name[:MODEL_NAME_CHARACTERS_MAX], runtime[-RUNTIME_CHARACTERS_MAX:])


class Offer(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A model, or a stage of a model, that a device serves to other devices."""

    id: Sha256
    """The digest of the first file in the model's manifest. Devices request the model by this id."""
    name: Id
    """The model's name, or `{model}-{stage}`."""
    version: Version
    ms: DurationMs
    """Typical duration of an inference."""
    waiting: Annotated[int, Meta(ge=0, le=10_000)]
    """The number of queued and running requests."""
    streams: bool = False
    """Whether the model keeps its state between requests, so that a caller must stay with this device."""
    jpeg: bool = False
    """Whether the device takes the model's picture as JPEG, and scales it itself."""
    machine: Annotated[str, Meta(max_length=32)] = ""
    """The architecture of the device's CPU, such as `aarch64`."""


class Resources(Payload, frozen=True, omit_defaults=True):
    """Resources that a device uses and offers."""

    cpu_percent: Annotated[float, Meta(ge=0, le=100_000)]
    """Percent of one core, inference worker included."""
    rss_mb: Megabytes
    """Resident memory, with all workers, in units of 10**6 bytes."""
    loop_lag_ms: DurationMs
    """The event loop's greatest delay in the last interval, sampled once a second."""
    temperature_c: Annotated[float, Meta(ge=-100, le=200)] | None
    """CPU temperature, degrees Celsius; null without a sensor."""
    at_ms: AtMs
    """Wall time of the writer, milliseconds since 1970."""
    cores: Annotated[int, Meta(ge=0, le=10_000)] = 0
    """Number of CPU cores. This field and the four that follow are set only if the device shares its workers."""
    memory_free_mb: Megabytes = 0.0
    """Available memory."""
    accelerators: Annotated[
        tuple[Annotated[str, Meta(max_length=32)], ...], Meta(max_length=8)
    ] = ()
    """The accelerators that the device's models run on, besides the CPU."""
    battery_percent: Annotated[float, Meta(ge=0, le=100)] | None = None
    """Battery charge; null without a battery."""
    serves: Annotated[tuple[Offer, ...], Meta(max_length=SERVED_MAX)] = ()
    """The models that the device serves to other devices."""
    power_w: Annotated[float, Meta(ge=0, le=POWER_W_MAX)] | None = None
    """The board's measured power in watts, as the mean of the last half minute; null without a sensor."""
    release: Annotated[str, Meta(max_length=RELEASE_CHARACTERS_MAX)] = ""
    """The device's flockmq release."""
    runtime: Annotated[str, Meta(max_length=RUNTIME_CHARACTERS_MAX)] = ""
    """The runtime of the device's own model; empty without a model."""
    sensors: Annotated[
        dict[Id, Annotated[str, Meta(max_length=SENSOR_STATE_CHARACTERS_MAX)]],
        Meta(max_length=SENSORS_MAX),
    ] = msgspec.field(default_factory=dict)
    """The state of each sensor, `delivering` if all is well. An unnamed sensor is listed as `sensor`."""
    rules: Annotated[tuple[Id, ...], Meta(max_length=RULES_MAX)] = ()
    """The names of the device's rules. Of the live devices that have a rule, the first acts for all."""
    problems: Annotated[tuple[Problem, ...], Meta(max_length=PROBLEMS_SENT_MAX)] = ()
    """The device's problems, the worst first."""
    digest: Annotated[str, Meta(max_length=32)] = ""
    """A digest that is equal wherever worlds agree (`world/summaries/agreement.py`)."""
    commands: Annotated[tuple[CommandStatus, ...], Meta(max_length=COMMANDS_MAX)] = ()
    """The device's commands. It publishes this message whenever one switches to or from its fallback."""
    cameras: Annotated[tuple[Id, ...], Meta(max_length=SENSORS_MAX)] = ()
    """The names of the readings of the device's cameras, which do not satisfy `requires` in place of scans."""
    quiet: NonNegativeInt = 0
    """The checksum of the device's own quiet readings (`fleet/readings/`)."""
    absent: NonNegativeInt = 0
    """The checksum of the readings that it has of absent devices."""
    settings: Annotated[str, Meta(max_length=32)] = ""
    """The digest of the settings in force (`fleet/agreement/`); empty in most messages."""
    agents: Annotated[
        dict[Id, Annotated[str, Meta(max_length=16)]], Meta(max_length=AGENTS_MAX)
    ] = msgspec.field(default_factory=dict)
    """The state of each agent that sends heartbeats to the device: `up` or `lost`."""
    reads: Annotated[dict[Id, Annotated[int, Meta(ge=0)]], Meta(max_length=MODELS_READ_MAX)] = (
        msgspec.field(default_factory=dict)
    )
    """By model whose results the device reads: the counter of the manifest that `problems` takes into account."""
    consults: Annotated[
        dict[Id, Annotated[tuple[Id, ...], Meta(max_length=65)]], Meta(max_length=1)
    ] = msgspec.field(default_factory=dict)
    """For the device's own model: its teacher and its experts, whose classes its results may have."""
    frame: Annotated[str, Meta(max_length=32)] = ""
    """The frame of the device's `[floor]`; empty if it has none."""
    agent_names: Annotated[dict[Id, TypedName], Meta(max_length=AGENTS_MAX)] = msgspec.field(
        default_factory=dict
    )
    """The names of the agents whose ids in `agents` are derived."""
    reads_ages: bool = False
    """Whether the device reads the ages of obstacles, so that other devices must not defer reports."""
    other_models: Annotated[tuple[ModelUse, ...], Meta(max_length=SENSORS_MAX + SERVED_MAX)] = ()
    """The detectors of the device's cameras, and the models that it serves."""
    blind: Annotated[
        dict[Id, Annotated[str, Meta(max_length=SENSOR_STATE_CHARACTERS_MAX)]],
        Meta(max_length=SENSORS_MAX + 1),
    ] = msgspec.field(default_factory=dict)
    """What each blind camera is, such as `dark`, by its name and by that of its reading. These differ only for the
    unnamed one. Its scans and readings then do not satisfy `requires`."""
    stop: Annotated[str, Meta(max_length=16)] = ""
    """The state of the operator's stop, such as `STOP_ON`; empty unless the device is a robot."""
    awaits_first_agent: bool = False
    """With `STOP_UNHEARD`: whether this is a new rover to which no program has connected, so that nothing drives it."""
    stop_reasons: Annotated[dict[Short, Text], Meta(max_length=STOP_REASONS_MAX)] = msgspec.field(
        default_factory=dict
    )
    """Why the device's robot may not move, by cause; empty if it may."""
    permit_request: Id | Literal[""] = ""
    """While the device asks for a permit: the random id of that request (`fleet/stop_signal/permit.py`)."""
    grants: Annotated[tuple[Id, ...], Meta(max_length=GRANTS_MAX)] = ()
    """The requests for a permit that the device grants."""
    orders: Annotated[tuple[Id, ...], Meta(max_length=ORDERS_MAX)] | None = None
    """The ids of the robot's newest stops and `go`s, which `stop` confirms; None from other devices and from 0.17.0."""

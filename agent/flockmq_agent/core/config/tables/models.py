"""`[model]` and `[learn]` of device.toml: the model that a device runs, and learning labels from its users."""

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import DEADLINE_MS, STATE_AGE_MAX_MS
from flockmq_agent.core.config.short_forms import SHORT_FORMS
from flockmq_agent.core.config.tables.inputs import is_picture_table
from flockmq_agent.core.config.tables.requires import (
    RequiredNames,
    required_names,
    requires_problem,
)
from flockmq_agent.core.config.tables.sensors import Factory
from flockmq_agent.core.config.tables.types import ConfigTable, Id
from flockmq_agent.core.optional_names import default_application

EDGE_TPU_PATTERN: Final = r"^(auto|off|usb(:\d+)?|pci(:\d+)?|:\d+)\Z"


class ModelConfig(ConfigTable, frozen=True):
    """`[model]`: the model that this device runs.

    Most models need `inputs` in place of `features` and `options`. It gives each input of the model a
    [path](paths.md), one of the tables of inputs, or a list of them:
    `inputs.X = ["sensor/pump/motor/rms", { value = 1 }]`.

    The model gives no result while a value is missing or too old. A counter or set that nobody has written gives 0. A
    model that takes only counters, sets, settings, retained values and who is alive runs at each change, and once a
    second.

    An unwatched area may not be empty. The model therefore gives no result for the count of an unwatched zone, unless
    the zone's `watched` is also an input. Likewise, `nearest` gives rows of zeros for "no obstacle" only while
    something that could report an obstacle is running. That is an observer, or an agent unless `[floor]` has
    `needs_scans`. A model that also takes a `watched` or a grid runs without either. Any device's observer counts,
    however far away.

    A model that moves a robot, in a swarm folder or through a `[[command]]`, requires every camera, observer and
    reading of its own device that feeds it. Each must be usable, and at most 1.5 s old. Python features may read
    anything, so they require all of the device's sensors.

    A model with inputs from the map runs once for each pose of its robot, and the result has that pose's `id`. It also
    runs immediately when something changes in the area that its inputs cover, unless the next pose is due within
    150 ms and no `[[command]]` takes the results. It runs about ten times a second if the device has no poses, if the
    robot moves with fewer than two poses a second, or if a `[[command]]` takes the results and poses are rarer.
    Each new reading among its other inputs causes a run too. To avoid that, put such values into the pose.

    A scikit-learn encoder gives no result on an unknown category, unless it was made with `handle_unknown`.
    """

    name: Id = default_application.MODEL_NAME
    """The model whose versions this device tracks, on `flock/v1/{site}/model/{name}`. It is required with `inputs`."""
    features: Factory = default_application.FEATURES_FACTORY
    """Python code that fills the model's input, as `module:callable`. The default is that of the city demo."""
    directory: str | None = None
    """Folder with the packages that `flockmq model pack` has written; default: the models that ship with flockmq."""
    unsigned: bool = False
    """Accept unsigned manifests from any device. Without [tls], all manifests are unsigned."""
    deadline_ms: Annotated[int, Meta(ge=1, le=3_600_000)] = DEADLINE_MS
    """Maximum age of a reading when the model is ready to run; older readings are skipped."""
    state_age_max_ms: Annotated[int, Meta(ge=1, le=2_678_400_000)] = STATE_AGE_MAX_MS
    """Maximum age of an input value, from this device or another; if one is older, the model gives no result. A
    function such as `min` leaves that value out instead. Up to a month is allowed, since a door may stay closed that
    long."""
    threads: Annotated[int, Meta(ge=1, le=8)] = 1
    """Threads of the inference runtime. More than the number of cores minus one slow everything down."""
    edge_tpu: Annotated[str, Meta(pattern=EDGE_TPU_PATTERN)] = "auto"
    """`auto` uses a free Coral Edge TPU, and `off` none; `usb` or `pci:1` selects one, counting from 0. Each Edge TPU
    runs one model. A model that selects one has priority, then cameras in the file's order, then `auto`, then
    `[share]`; the rest use the CPU. Write `off` if another program, such as Frigate, uses the Coral."""
    edge_tpu_library: str = ""
    """Path of libedgetpu; if empty, the linker's search path is used."""
    options: dict[str, Any] = msgspec.field(default_factory=dict)
    """Your own keys, which the callable in `features` gets as its second argument."""
    queue: Annotated[int, Meta(ge=1, le=100_000)] | None = None
    """Gives the model every reading in order, and queues up to this many, within 64 MiB. Beyond that the oldest is
    lost. `deadline_ms` then skips none, but `flockmq status` reports a lasting delay. By default only the newest
    reading is used, except that a streaming model, a window with a step, and `objects` have a queue of 4,096."""
    program_readings: bool | None = None
    """Whether Python `features` also get the readings that programs publish in this device's name. By default they do
    only on a device without sensors and scans."""
    requires: RequiredNames = ()
    """Observers and readings without which the model gives no result, from the start on, as in `[[command]]`. A
    robot needs this only for what it would not require anyway, such as `["gate/camera"]` of another device. A reading
    counts for `state_age_max_ms`, and a scan stops counting sooner if its report expires: after 2.5 s, or three periods
    of a slow observer."""
    sensor_age_max_ms: dict[str, Annotated[int, Meta(ge=1, le=2_678_400_000)]] = msgspec.field(
        default_factory=dict
    )
    """How old a robot's own source may be, if it is slow or reports only changes: `sensor_age_max_ms.battery = 8000`.
    The name is that of a sensor, a reading, an observer or an image input. Default: 1,500, or a higher `frozen_ms` of
    the camera, or `age_max_ms` of the commands. It cannot exceed `state_age_max_ms`."""

    def problem(self, device: str) -> str:
        """Check the rules that types cannot express. Return the first error, or an empty string."""
        if (longest_ms := max(self.sensor_age_max_ms.values(), default=0)) > self.state_age_max_ms:
            return f"[model]: inputs would expire before sensor_age_max_ms; add state_age_max_ms = {longest_ms}"
        problem = requires_problem(required_names(self.requires, device))
        return problem and f"[model]: {problem}"

    @property
    def takes_pictures(self) -> bool:
        """Whether one of the `inputs` is a camera, a camera's objects, or a topic with pictures."""
        return bool(self.picture_inputs)

    @property
    def picture_inputs(self) -> dict[str, dict[str, Any]]:
        """The tables of those inputs, by name."""
        return {name: table for name, table in self.inputs.items() if is_picture_table(table)}

    @property
    def searches(self) -> bool:
        """Whether one of the `inputs` has unsearched places."""
        lists = [each if isinstance(each, list) else [each] for each in self.inputs.values()]
        return any(
            isinstance(one, dict) and "unsearched_s" in one for each in lists for one in each
        )

    @property
    def inputs(self) -> dict[str, Any]:
        """What feeds each input of the model; empty with features in Python."""
        is_built_in = self.features == SHORT_FORMS["model"]["inputs"]
        inputs = self.options.get("inputs") if is_built_in else None
        return inputs if isinstance(inputs, dict) else {}

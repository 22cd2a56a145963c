"""`[model]` and `[learn]` of device.toml: the model that a device runs, and what people teach it."""

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import DEADLINE_MS, STATE_AGE_MAX_MS
from flockmq_agent.core.config.tables.sensors import Factory
from flockmq_agent.core.config.tables.types import ConfigTable, Id

__all__ = ["EDGE_TPU_PATTERN", "LearnConfig", "ModelConfig"]

EDGE_TPU_PATTERN: Final = r"^(auto|off|usb(:\d+)?|pci(:\d+)?|:\d+)\Z"


class ModelConfig(ConfigTable, frozen=True):
    """`[model]`: the model that this device runs."""

    name: Id = "forecaster"
    """The model to follow, on `flock/v1/{site}/model/{name}`."""
    features: Factory = "flockmq_agent.apps.traffic.forecast:make"
    """`module:callable`; see flockmq_agent/core/interfaces/features.py."""
    directory: str | None = None
    """Folder with the versions that `flockmq model pack` has written; default: the models that ship."""
    unsigned: bool = False
    """Accept manifests without a signature, from any device. Without [tls] there are no others."""
    deadline_ms: Annotated[int, Meta(ge=1, le=3_600_000)] = DEADLINE_MS
    """Readings that are older when the model could run are skipped."""
    state_age_max_ms: Annotated[int, Meta(ge=1, le=2_678_400_000)] = STATE_AGE_MAX_MS
    """Readings are skipped as well if the oldest value from another device is older. At most a month, since a door may
    stay closed for so long."""
    threads: Annotated[int, Meta(ge=1, le=8)] = 1
    """Threads of the runtime. More than the cores minus one make everything slower."""
    edge_tpu: Annotated[str, Meta(pattern=EDGE_TPU_PATTERN)] = "auto"
    """Coral Edge TPU: `auto` uses one if present, `off` none; otherwise its name for libedgetpu."""
    edge_tpu_library: str = ""
    """Path of libedgetpu; empty: where the linker finds it."""
    options: dict[str, Any] = msgspec.field(default_factory=dict)
    """Passed to the factory."""


class LearnConfig(ConfigTable, frozen=True):
    """`[learn]`: people teach this device what the features of its model show."""

    share: bool = False
    """Tell the other devices of the site the mean of the examples of each label."""
    output: Annotated[str, Meta(max_length=128)] = ""
    """The output with the features, if the model has several."""

"""The paths of values that belong to the whole fleet, and that no single message carries.

    setting/limits/max              a field of a setting; `setting/speed` is the whole value
    retained/swarm/goal#x           a field of the value that is retained on `swarm/goal`; without `#`, the whole value
    catch-up/state                  how current this device's copy of them is; `catch-up/alone` asks for one state

No topic has a `#`, so it can separate a topic of any depth from the field. Each kind of shared state brings its own
paths (`world/kinds/`). This module does no I/O and keeps no state.
"""

from typing import Final

from flockmq_agent.contract.catch_up import CATCH_UP_STATES
from flockmq_agent.world.kinds.base import Paths
from flockmq_agent.world.kinds.registry import KINDS
from flockmq_agent.world.views.fields import split_field, value_at
from flockmq_broker.api.topics import is_id, is_publishable


def _split_setting(rest: str) -> tuple[str, str] | None:
    parts = split_field(rest, "/")
    return parts if parts and is_id(parts[0]) else None


def _split_retained(rest: str) -> tuple[str, str] | None:
    parts = split_field(rest, "#")
    return parts if parts and parts[0] and is_publishable(parts[0]) else None


_SETTING: Final = Paths(
    "setting", "setting/NAME or setting/NAME/FIELD", _split_setting,
    lambda world, name, field, _: value_at(world.settings.get(name), field),
)  # fmt: skip
_RETAINED: Final = Paths(
    "retained", "retained/TOPIC or retained/TOPIC#FIELD, without wildcards", _split_retained,
    lambda world, topic, field, _: value_at(world.retained.get(topic), field),
)  # fmt: skip
CATCH_UP_PATHS: Final = Paths(
    "catch-up", "catch-up/ and then state, caught_up, catching_up or alone",
    lambda rest: (rest, "") if rest in {"state", *CATCH_UP_STATES} else None,
    lambda world, name, *_: world.catch_up if name == "state" else world.catch_up == name,
)  # fmt: skip
FLEET_PATHS: Final = {
    paths.level: paths
    for paths in (*(kind.paths for kind in KINDS.values()), _SETTING, _RETAINED, CATCH_UP_PATHS)
    if paths
}

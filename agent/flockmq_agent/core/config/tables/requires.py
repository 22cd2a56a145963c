"""The key `requires` of `[model]` and `[[command]]`: the observers and readings without which no result counts."""

from collections.abc import Iterable
from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from flockmq_agent.contract.typed_names import normal_text, read_name
from flockmq_agent.core.config.tables.types import ID_WORDS
from flockmq_agent.world.values.paths import DEVICE
from flockmq_broker.api.topics import is_id

REQUIRED_MAX: Final = 64
"""Maximum observers that one command or model requires. An estimate."""

RequiredNames: TypeAlias = Annotated[tuple[str, ...], Meta(max_length=REQUIRED_MAX)]


def required_names(requires: Iterable[str], device: str) -> tuple[str, ...]:
    """Return the entries with a device's id in place of `{device}`."""
    return tuple(normal_text(name).replace(DEVICE, device) for name in requires)


def requires_problem(names: Iterable[str]) -> str:
    """Describe the first of `required_names` that has the wrong form; empty if there is none."""
    for name in names:
        device, slash, sensor = name.partition("/")
        if not is_id(device) or (slash and not read_name(sensor)):
            return f'`requires` has "{name[:80]}"; write "device" or "device/sensor", with a device name of {ID_WORDS}'
    return ""

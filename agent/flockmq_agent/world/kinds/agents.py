"""Agents: which of them are alive. Their states travel in each device's `Resources`, so they need no `Merge`.

alive/devices/size              the living devices, this one included, as a set; also `has.r2`
alive/agents/has.r2/driver      the living agents, as a set of DEVICE/NAME
"""

import re
from typing import Annotated, Final

from msgspec import Meta, Struct

from flockmq_agent.contract.limits import AGENT_TIMEOUT_S, AGENT_TIMEOUT_S_MAX
from flockmq_agent.contract.operations import (
    TIME_UNIT,
    Form,
    InputWarning,
    WithWarning,
    read_free_form,
    read_number,
    read_struct,
    read_typed,
)
from flockmq_agent.contract.typed_names import read_name
from flockmq_agent.world.kinds import sets
from flockmq_agent.world.kinds.base import Paths, SharedKind
from flockmq_agent.world.snapshot import Snapshot
from flockmq_broker.api.topics import is_id

_DURATION: Final = re.compile(rf"\d+([.,]\d+)? ?{TIME_UNIT}", re.IGNORECASE)
_BIRTH: Final = re.compile(
    r'(^|")(online|alive|connected|up)($|"(?!\s*:\s*(false|0)))', re.IGNORECASE
)
_REASON_CHARACTERS_MAX: Final = 200
"""The last line of a traceback fits, and leaves room in a problem's text for the consequences."""
_MEMBER_LEVELS: Final = {"devices": 1, "agents": 2}


class _Heartbeat(Struct):
    timeout_s: Annotated[float, Meta(ge=1, le=AGENT_TIMEOUT_S_MAX)] = AGENT_TIMEOUT_S


_Number = Annotated[int, Meta(ge=0, le=2**53)]
_Age = Annotated[int, Meta(ge=0, le=365 * 86_400_000)]


class Batch(Struct, frozen=True):
    """The message that precedes some operations of an agent's send queue (`operations/batches.py`)."""

    queue: Annotated[str, Meta(pattern="^[0-9a-z]+$", max_length=32)]
    """The id of the queue."""
    round: _Number
    number: _Number
    now_ms: _Number
    """The time of the agent's monotonic clock."""
    messages: tuple[tuple[_Number, _Number, _Age], ...] = ()
    """For each: its number, the CRC-32 of its topic and payload, and its age in milliseconds."""
    dropped: _Number = 0
    """How many messages the queue has ever dropped."""


def _read_heartbeat(text: str) -> float | WithWarning:
    """Parse a heartbeat's time-out: a number, or the field `timeout_s`. Other payloads get the default."""
    if text.startswith("{"):
        return read_struct(read_free_form(text, "timeout_s"), text, _Heartbeat).timeout_s
    if "timeout_s" in text:
        reason = f"{text!r:.60} is not a JSON object, so the timeout is {AGENT_TIMEOUT_S:g} s"
        remedy = 'send {"timeout_s": 30} without quotes or a comment around it'
        return WithWarning(AGENT_TIMEOUT_S, InputWarning(reason, remedy))
    timeout_s = read_number(text)
    if timeout_s is None and not _DURATION.fullmatch(text.strip('"')):
        return AGENT_TIMEOUT_S
    if timeout_s is None or not 1 <= timeout_s <= AGENT_TIMEOUT_S_MAX:
        raise ValueError(f"it is not a timeout from 1 to {AGENT_TIMEOUT_S_MAX} seconds")
    return timeout_s


def _read_goodbye(text: str) -> None:
    """Accept the payload of any will, but not the birth message that many clients send on the will's topic."""
    if _BIRTH.search(text):
        raise ValueError(
            "the payload says that the agent is alive; for that, use the verb heartbeat"
        )


def _read_crash(text: str) -> str:
    """Return the reason for a crash as one short line."""
    return " ".join(text.split())[:_REASON_CHARACTERS_MAX] or "its supervisor gives no reason"


def _split_path(rest: str) -> tuple[str, str] | None:
    name, field = sets.split_path(rest) or ("", "")
    if name not in _MEMBER_LEVELS:
        return None
    levels = field.removeprefix(sets.HAS).split("/")
    is_member = (
        len(levels) == _MEMBER_LEVELS[name] and is_id(levels[0]) and all(map(read_name, levels))
    )
    return (name, field) if field == "size" or is_member else None


def _find(world: Snapshot, name: str, field: str, now_ns: int) -> int | bool:
    if name == "devices":
        return sets.field_of((world.device, *world.alive(now_ns)), field)
    living = ["/".join(key) for key, state in world.agents(now_ns).items() if state == "up"]
    return sets.field_of(living, field)


_EXAMPLE: Final = (
    "an empty message, the timeout in seconds such as 30, "
    'or JSON such as {"timeout_s": 30, "battery": 80}'
)
_FORMS: Final = "alive/devices/ or alive/agents/, and then size, has.DEVICE or has.DEVICE/AGENT"
KIND: Final = SharedKind(
    "agent",
    {
        "heartbeat": Form(_read_heartbeat, _EXAMPLE),
        "goodbye": Form(_read_goodbye),
        "restarting": Form(lambda _: None),
        "crashed": Form(_read_crash, "the reason as text"),
        "batch": Form(lambda text: read_typed(text, Batch), "only the batches of rover_control"),
    },
    paths=Paths("alive", _FORMS, _split_path, _find),
)

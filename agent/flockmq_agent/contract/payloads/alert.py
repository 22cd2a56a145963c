"""The payload of a rule's alert, which is also the body of its webhook."""

from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.payloads.base import AtMs, Id, Payload
from flockmq_agent.contract.typed_names import TypedName

VALUE_CHARACTERS_MAX: Final = 200
"""Maximum length of a text in an alert; longer text is truncated."""
CALLS_MAX: Final = 16
"""Maximum earlier alerts about one value with a pending webhook call. The oldest are dropped first. An estimate."""
SILENT: Final = "and silent"
"""How the `limit` of a rule about silence begins."""

State: TypeAlias = Literal["on", "off"]
Value: TypeAlias = bool | int | float | Annotated[str, Meta(max_length=VALUE_CHARACTERS_MAX)] | None
AlertId: TypeAlias = Annotated[str, Meta(pattern=r"^[a-z0-9-]{1,32}-(0|[1-9][0-9]{0,18})\Z")]


class PendingWebhookCall(msgspec.Struct, frozen=True, gc=False):
    """An earlier alert whose webhook call is still pending."""

    id: AlertId
    state: State
    value: Value
    at_ms: AtMs


class Alert(Payload, frozen=True, omit_defaults=True):
    """The condition of a rule has become true or false for one value."""

    rule: Id
    device: Id
    """The device that the value belongs to; `fleet` for the total of a count."""
    name: Id
    """The name of the reading, model or count."""
    state: State
    id: AlertId
    """`{rule}-{number}`; the greater number is newer."""
    value: Value
    """The value that triggered the alert; null if it was an array or an object."""
    by: Id
    """The device that evaluated the rule and acted on it."""
    at_ms: AtMs
    """Wall time of the alert, milliseconds since 1970."""
    webhook: Literal["", "waiting", "done", "failed"] = ""
    """`waiting` until the webhook has answered, then `done`; empty without a webhook. `failed`: a device of an earlier
    release gave up after an hour."""
    again: bool = False
    """Whether this message only updates an alert that was published before, for example its `webhook` field."""
    earlier: Annotated[tuple[PendingWebhookCall, ...], Meta(max_length=CALLS_MAX)] = ()
    """Earlier alerts about the same value whose webhook is still waiting."""
    field: Annotated[str, Meta(max_length=VALUE_CHARACTERS_MAX)] = ""
    """The field of the reading; empty for a count."""
    limit: Annotated[str, Meta(max_length=VALUE_CHARACTERS_MAX)] = ""
    """The rule's limit in words, such as `above 40`."""
    done: Annotated[str, Meta(max_length=VALUE_CHARACTERS_MAX)] = ""
    """A description of what the rule published."""
    typed_name: TypedName = ""
    """The name of the reading, count or set as it was typed, if `name` is an id that is derived from it."""

    @property
    def shown_name(self) -> str:
        """The name under which people know the value."""
        return self.typed_name or self.name


def value_words(value: Value) -> str:
    """Return an alert's value as people read it; empty if there is none."""
    if value is None:
        return ""
    return value if isinstance(value, str) and value else msgspec.json.encode(value).decode()


def cause_words(value: Value, limit: str) -> str:
    """Return what has raised an alert, as the predicate of a sentence: `was 900, above 400`."""
    if limit.startswith(SILENT):
        return f"was {limit.removeprefix('and ')}"
    threshold = limit if limit.startswith(("above", "below")) else ""
    words = ", ".join(filter(None, (value_words(value), threshold)))
    return f"was {words}" if words else "met the rule's condition"


def alert_number(alert_id: str) -> int:
    """Return the sequence number in an alert's id, which orders the alerts of one rule."""
    return int(alert_id.rpartition("-")[2])

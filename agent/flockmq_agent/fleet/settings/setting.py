"""The setting document: a named JSON value that is signed and ordered like a model manifest.

The value `null` unsets a setting, so that programs use their default. A setting may apply to a single device, where it
overrides the site-wide setting of the same name.
"""

from __future__ import annotations

import json
import re
import shlex
from typing import Annotated, Any, Final, Literal, NoReturn

import msgspec
from msgspec import Meta

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.contract.text.written_values import value_of
from flockmq_agent.core.config.error_messages import normalised_number
from flockmq_agent.core.interfaces.commissioning import is_hall
from flockmq_broker.api.topics import COUNTER_MAX, Id, is_id

SETTINGS_MAX: Final = 1_000
"""Maximum number of settings in a site: 20 for each of 50 devices. Each change writes the history of all settings to
disk. An unset setting keeps its slot, because its counter is needed to reject earlier values. The value is an estimate,
not measured."""
WHEN_FULL: Final = (
    "reuse a name that `flockmq setting show` lists, since settings that are set to null also count; a setting may be "
    "a JSON object with many values"
)
VALUE_BYTES_MAX: Final = 16 * 1024
"""Maximum size of a value. Every device holds all settings in memory, and each change crosses all links. The value is
an estimate, not measured."""
HALL_BYTES_MAX: Final = 224 * 1024
"""Maximum size of the setting that holds a floor plan. It must fit into one message together with its signature, and
has room for over 2,000 shelves with their heights."""
SEEN_MAX: Final = 200
"""Maximum earlier orders that a stop or `go` lists, which take 4 kB. A stopped rover that misses more of them stops the
site again when it returns."""
PRESENT_MAX: Final = 2_000
"""Maximum devices that a `go` lists, which take 30 kB. That is ten times the largest site that has been simulated."""
SHOWN_CHARACTERS: Final = 100
"""Maximum length of a value as shown in lists and in the history."""
_COMMA: Final = re.compile(r"[+-]?\d+(?:[, '_]\d+)+")
"""Matches a number with a decimal comma or with digit grouping, such as 30,5 or 10,000."""


class Setting(msgspec.Struct, frozen=True, omit_defaults=True):
    """The document that an operator signs to change a setting."""

    site: Id
    name: Id
    counter: Annotated[int, Meta(ge=1, le=COUNTER_MAX)]
    """Increases with every change. Devices reject a counter below the highest that they have seen."""
    made_ms: Annotated[int, Meta(ge=0, le=2**47 - 1)]
    """When it was signed, in milliseconds since 1970."""
    value: msgspec.Raw
    """Any JSON."""
    replaces: Annotated[str, Meta(max_length=64)] = ""
    """SHA-256 of the setting that its operator replaced, hexadecimal; empty if there was none."""
    device: Id | Literal[""] = ""
    """The single device that the setting applies to; empty for all devices."""
    seen: Annotated[tuple[Id, ...], Meta(max_length=SEEN_MAX)] = ()
    """Only for the swarm's stop: see `stop_set.py`."""
    present: Annotated[tuple[Id, ...], Meta(max_length=PRESENT_MAX)] = ()
    """Only for a `go`: the `start` of each device that was up when it was sent."""
    sent_at: Id | Literal[""] = ""
    """Only for a `go`: the `start` of the device at which it was sent, which gets the permit. It is empty if there is
    no such device, as at the backbone. Then all devices in `present` get it."""

    @property
    def key(self) -> str:
        """The setting's unique key within its site: `name`, or `device/name` for a single device."""
        return f"{self.device}/{self.name}" if self.device else self.name

    def read(self) -> Any:
        """Decode and return the value.

        Raises:
            ValueError: The value is not JSON, or contains a number that is not finite.
        """
        return _read_strictly(bytes(self.value).decode())

    @property
    def shown(self) -> str:
        """The value, truncated for display."""
        return _shortened(bytes(self.value).decode())


_decode: Final = msgspec.json.Decoder(Setting).decode


def read_setting(manifest: bytes) -> Setting:
    """Decode and validate a setting from its signed bytes.

    Raises:
        SettingError: The bytes are not a valid setting.
    """
    try:
        setting = _decode(manifest)
        setting.read()
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors
        raise SettingError(f"this is not a valid setting: {error}") from None
    bytes_max = HALL_BYTES_MAX if is_hall(setting.name) else VALUE_BYTES_MAX
    if len(bytes(setting.value)) > bytes_max:
        raise SettingError(f"{setting.name} has more than {bytes_max} bytes")
    return setting


def check_name(name: str) -> None:
    """Check the name of a setting.

    Raises:
        SettingError: Settings cannot have this name.
    """
    if is_id(name):
        return
    usable = "-".join(
        "".join(c if c.isalnum() and c.isascii() else " " for c in name.lower()).split()
    )[:32]
    advice = f"; write {usable}" if is_id(usable) else ""
    raise SettingError(
        f"{name[:40]!r} is not a valid setting name: names have 1 to 32 characters of a-z, 0-9 and -{advice}"
    )


def encode_value(text: str, name: str = "") -> bytes:
    """Convert a value typed by a user to compact JSON, for the setting of this name.

    Raises:
        SettingError: The value is not JSON, or is too large.
    """
    try:
        value = _read_strictly(text.removeprefix("\ufeff"), is_typed=True)
        encoded = json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False)
        data = encoded.encode()
    except RecursionError:
        raise SettingError("the value is nested too deep; make it flatter") from None
    except ValueError as error:
        raise SettingError(f"the value is not JSON: {error}; {_advice(text)}") from None
    if is_hall(name) and len(data) > HALL_BYTES_MAX:
        raise SettingError(
            f"the floor plan has {len(data):,} bytes, and the limit is {HALL_BYTES_MAX:,}; "
            "make each row of shelves one solid"
        )
    if not is_hall(name) and len(data) > VALUE_BYTES_MAX:
        raise SettingError(
            f"the value has {len(data):,} bytes, and the limit is {VALUE_BYTES_MAX:,}; publish large data on a "
            "topic of its own, and its name as the setting"
        )
    return data


def _advice(text: str) -> str:
    """Return a hint on how to correct a typed value that is not JSON."""
    word = text.strip()
    if word.lower() in {"true", "false", "null"}:
        return f"write {word.lower()}"
    if _COMMA.fullmatch(word):
        return "use a decimal point, as in 30.5, and no thousands separator"
    if number := normalised_number(word):
        return f"write {number}, or '\"{word}\"' for text"
    if word.startswith(("{", "[")):
        return """write "quotes" around names and texts, and for the shell '...' around the whole"""
    quoted = shlex.quote(json.dumps(_shortened(text), ensure_ascii=False))
    return f"a text needs quotes, also for the shell: {quoted}"


def _read_strictly(text: str, *, is_typed: bool = False) -> Any:
    """Decode JSON strictly, without Python's extensions.

    Raises:
        ValueError: The text is not JSON, or contains a number that JSON does not allow, such as NaN.
        SettingError: With `is_typed`, the text contains what may be an id, but JSON reads as a number.
    """

    def refuse(word: str) -> NoReturn:
        raise ValueError(f"{word} is not a number in JSON")

    def finite(digits: str) -> float:
        number = float(digits)
        if number in {float("inf"), float("-inf")}:
            refuse(digits)
        if is_typed and isinstance(value_of(digits), str):
            raise SettingError(
                f"""{digits} may be an id; write '"{digits}"' for text, or {number!r}"""
            )
        return number

    return json.loads(text, parse_constant=refuse, parse_float=finite)


def _shortened(text: str) -> str:
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[:SHOWN_CHARACTERS]}…"

"""Parses a value written as text into a number, a boolean, a missing value, or the text itself.

Microcontrollers, programs, tables and people write values as text. A text that is clearly a number is parsed as one:

    21.5   -3   .95   021.5   1.5e-05       as programs write them
    21,5   1.234,5   1,234.5   1'234.5      with a decimal comma, and with thousands separators

`ON` and `OFF` are true and false. All other texts stay as they were written, and so do texts that look like numbers but
are ids: `00214`, `83120E45`, `+4915112345678`, and more than 15 digits. `1,250` may be 1.25 or 1250, so it also stays
text until another value shows what the comma means.

A `Notation` collects such evidence from the texts of one field or table. If a field has ids, its texts with only digits
are ids as well, unless the field also has numbers with decimals. If it has numbers, `09` and `1 234,5` are numbers too.
Beside `HEAT` and `AUTO`, `OFF` is a mode. A field's name may also imply ids: version `1.10` is not 1.1. This module
does no I/O.
"""

from __future__ import annotations

import math
import re
from typing import Final

_SWITCHES: Final = {"ON": True, "OFF": False}
_MODES_MIN: Final = 2
"""How many other upper-case words a field needs before ON and OFF count as modes. A single word may only mean that a
switch is unreachable. An estimate."""
_MISSING: Final = frozenset({"", "nan", "-nan", "inf", "-inf", "+inf", "infinity", "null", "none"})
"""The texts that C, JSON and Python write for a missing number."""
UNAVAILABLE: Final = "unavailable"
"""The text that Home Assistant and Node-RED send for an unreachable sensor."""
_PLACEHOLDERS: Final = (_MISSING - {"none"}) | {UNAVAILABLE, "unknown"}
"""Texts that only mean "no value". `none` is excluded because it can be a state, for example of a button."""
_MODE_CHARACTERS_MAX: Final = 32
_GROUPING_MARKS: Final = "\u00a0\u202f\u2009'\u2019"
"""Unambiguous thousands separators: no-break spaces and apostrophes, which have no other meaning between digits."""


def _form(decimal: str, decimals: str, thousands: str) -> re.Pattern[str]:
    """Return the pattern of numbers with this decimal mark and thousands separator."""
    whole = rf"(?:[1-9]\d{{0,2}}([{thousands}{_GROUPING_MARKS}])\d{{3}}(?:\1\d{{3}})*|\d*)"
    return re.compile(
        rf"[+-]?(?=[{decimal}]?\d){whole}(?:[{decimal}]{decimals})?(?:[eE][+-]?\d{{1,3}})?",
        re.ASCII,
    )


_FORMS: Final = {".": _form(".", r"\d*", ","), ",": _form(",", r"\d+", ".")}
"""The pattern of numbers for each decimal mark."""
_USUAL: Final = re.compile(r"-?\d{1,15}\.(?:\d\d?|\d{4,40})(?:[eE][+-]\d\d)?", re.ASCII)
"""Fast path: most numbers match this and are unambiguous. Texts that fail `_LIKE_A_NUMBER` are as quickly rejected."""
_LIKE_A_NUMBER: Final = re.compile(rf"[-+0-9a-fA-F.,{_GROUPING_MARKS}]*")
_THOUSANDS: Final = re.compile(r"[+-]?[1-9]\d{0,2}([.,])\d{3}(?:\1\d{3})*", re.ASCII)
"""A number whose mark may be a thousands separator. If the mark occurs only once, it may also be a decimal mark."""
_HEXADECIMAL_ID: Final = (
    r"(?=.{6})(?:(?:0\d+|\d{3,})[eE][+-]?\d+|\d+[eE]\d{3,})"
    r"|(?=.*\d)(?=.*[a-fA-F])[0-9a-fA-F]{8,}"
)
"""A hexadecimal id, whose only letter may be an E. Short texts such as 100e3 are numbers, since people type them."""
_ID: Final = re.compile(rf"-?0\d+|[+-]?\d{{16,}}|\+\d{{7,}}|{_HEXADECIMAL_ID}", re.ASCII)
"""Any id: hexadecimal, with leading zeros, with more digits than a float keeps, or a telephone number."""
_ID_IN_TABLE: Final = re.compile(_HEXADECIMAL_ID, re.ASCII)
_PADDED: Final = re.compile(r"-?0\d{1,3}", re.ASCII)
"""A zero-padded number, as in hours and displays. Longer ones are postcodes and card numbers."""
_SPACED: Final = re.compile(r"[+-]?[1-9]\d{0,2}(?: \d{3})+(?:[.,]\d+)?", re.ASCII)
"""Either one number with plain spaces as thousands separators, or several numbers."""
_ID_FIELD: Final = re.compile(
    r"(?:^|[\W_]|(?<=[a-z])(?=[A-Z]))"
    r"(?i:(?:id|uid|uuid|rfid|serial|mac|imei|imsi|iccid|card|barcode|ean|gtin|zip|postcode|phone|version|firmware)"
    r"(?:[\W_]?(?:number|no|nr|code))?)\Z"
)
"""Endings of field names that imply ids, as in `card_id`, `serialNumber` and `DS18B20.Id`."""


class Notation:
    """The number format of one field or table, inferred from the texts seen so far.

    Args:
        decimal: The decimal mark, `.` or `,`, if it is configured.
    """

    __slots__ = ("_decimal", "_has_ids", "_modes", "_seen", "has_numbers")
    _default_decimal = "."
    """The mark that counts as decimal while there is no other evidence: the point, which all programs write."""

    def __init__(self, decimal: str = "") -> None:
        self._decimal = decimal
        self._seen = ""
        """The decimal marks seen so far."""
        self.has_numbers = False
        """Whether any text so far was a number."""
        self._has_ids = False
        self._modes: tuple[str, ...] = ()

    def note(self, text: str) -> bool:
        """Learn from a text, and return whether it was evidence about the notation."""
        text = self._normalised(text)
        if _USUAL.fullmatch(text):
            seen_mark = "."
        elif not _LIKE_A_NUMBER.fullmatch(text):
            return self._note_word(text)
        elif _ID.fullmatch(text):
            self._has_ids = True
            return True
        else:
            seen_mark = "" if _THOUSANDS.fullmatch(text) else _decimal_in(text) or ""
        if seen_mark not in self._seen:
            self._seen += seen_mark
        self.has_numbers = self.has_numbers or self.number(text) is not None
        return self.has_numbers

    def _note_word(self, word: str) -> bool:
        if word in _SWITCHES or not (word.isupper() and word.isalpha()):
            return False
        if len(word) > _MODE_CHARACTERS_MAX or word.lower() in _MISSING:
            return False
        if word not in self._modes and len(self._modes) < _MODES_MIN:
            self._modes += (word,)
        return True

    @property
    def has_modes(self) -> bool:
        """Whether ON and OFF are two of several modes."""
        return len(self._modes) >= _MODES_MIN

    def number(self, text: str) -> float | None:
        """Parse a text as a number; None if it is not a number or is ambiguous."""
        text = self._normalised(text)
        if _USUAL.fullmatch(text):
            return float(text)
        if not _LIKE_A_NUMBER.fullmatch(text) or self._is_id(text):
            return None
        thousands = _THOUSANDS.fullmatch(text)
        decimal = self.decimal if thousands else _decimal_in(text)
        if decimal is None and thousands and text.count(thousands[1]) == 1:
            decimal = thousands[1] if thousands[1] == self._default_decimal else None
        return None if decimal is None else _number(text, decimal)

    def ambiguity(self, text: str) -> str:
        """Describe the two numbers that an ambiguous text may mean; empty if the text is unambiguous."""
        if "," not in text and "." not in text:
            return ""
        text = self._normalised(text)
        thousands = _THOUSANDS.fullmatch(text)
        mark = thousands[1] if thousands and text.count(thousands[1]) == 1 else ""
        if self.decimal or mark in {"", self._default_decimal}:
            return ""
        return f"may be {text.replace(mark, '.')} or {text.replace(mark, '')}"

    def _normalised(self, text: str) -> str:
        """Normalise a text.

        If the field is known to be numeric, also remove zero padding and accept spaced thousands.
        """
        text = text.strip().replace("\u2212", "-")  # the minus of Swedish, Finnish and others
        if not (self.has_numbers or self._decimal):
            return text
        if _PADDED.fullmatch(text):
            return str(int(text))
        return text.replace(" ", "\u00a0") if _SPACED.fullmatch(text) else text

    def _is_id(self, text: str) -> bool:
        is_beside_ids = self._has_ids and not self._seen and text.isdecimal()
        return is_beside_ids or _ID.fullmatch(text) is not None

    @property
    def decimal(self) -> str | None:
        """The decimal mark, if it is clear."""
        return self._decimal or (self._seen if len(self._seen) == 1 else None)


class TableNotation(Notation):
    """The number format of a table of numbers, in which leading zeros and many digits do not indicate an id.

    Args:
        is_local: Whether the table may come from a localised spreadsheet, with a decimal comma and points as thousands
            separators.
    """

    __slots__ = ("_default_decimal",)

    def __init__(self, *, is_local: bool) -> None:
        super().__init__()
        self._default_decimal = "" if is_local else "."

    def _is_id(self, text: str) -> bool:
        return _ID_IN_TABLE.fullmatch(text) is not None


def value_of(text: str, notation: Notation | None = None) -> str | float | bool | None:
    """Parse a text into a number, a boolean or the text itself; None if it stands for a missing value."""
    stripped = text.strip()
    if stripped.lower() in _MISSING:
        return None
    notation = notation or Notation()
    if stripped in _SWITCHES:
        return text if notation.has_modes else _SWITCHES[stripped]
    number = notation.number(stripped)
    return text if number is None else number


def is_id_field(field: str) -> bool:
    """Return whether a field's name implies that its texts are ids rather than quantities."""
    return _ID_FIELD.search(field) is not None


def is_placeholder(value: object) -> bool:
    """Return whether a value is a placeholder text for a missing value, such as `unavailable`."""
    return isinstance(value, str) and value.strip().lower() in _PLACEHOLDERS


def _decimal_in(text: str) -> str | None:
    """Return the decimal mark of a number; empty if it has none, None if the text is not a number."""
    for mark, form in _FORMS.items():
        if form.fullmatch(text):
            return mark if mark in text else ""
    return None


def _number(text: str, decimal: str) -> float | None:
    """Parse a number with this decimal mark; None if it is too large or does not match the mark."""
    if decimal and not _FORMS[decimal].fullmatch(text):
        return None
    digits = "".join(
        char
        for char in text
        if char not in _GROUPING_MARKS and (char == decimal or char not in ".,")
    )
    if digits.lstrip("+-").isdecimal() and len(digits) < 20:
        return int(digits)
    number = float(digits.replace(",", "."))
    return number if math.isfinite(number) else None

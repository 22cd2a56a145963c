"""The one rule for what a text means: a number, true or false, no value, or the text itself.

Boards, programs, tables and people write values as text. What is plainly a number is one:

    21.5   -3   .95   021.5   1.5e-05       as programs write them
    21,5   1.234,5   1,234.5   1'234.5      with a decimal comma, and with marks between thousands

`ON` and `OFF` are true and false. All other texts stay as they were written. So do those that could be numbers, but are
ids: `00214`, `83120E45`, `+4915112345678`, and more than 15 digits. `1,250` stays text as well, since it may be 1.25 or
1250, until another value shows what the comma means.

What the texts of one field or table have shown is kept in a `Notation`. If a field has ids, those with digits only are
ids as well, unless it also has numbers with decimals. If it has numbers, `09` and `1 234,5` are numbers, too. Beside
`HEAT` and `AUTO`, `OFF` is a mode. A field's name may say that it has ids: version `1.10` is not 1.1. Does no I/O.
"""

from __future__ import annotations

import math
import re
from typing import Final

__all__ = [
    "UNAVAILABLE",
    "Notation",
    "TableNotation",
    "names_an_id",
    "says_nothing",
    "value_of",
]

_SWITCHES: Final = {"ON": True, "OFF": False}
_MODES_MIN: Final = 2
"""Other words in capitals that make ON and OFF modes. A single one may say that a switch is not reached. Guess."""
_MISSING: Final = frozenset({"", "nan", "-nan", "inf", "-inf", "+inf", "infinity", "null", "none"})
"""What C, JSON and Python write for a number that does not exist."""
UNAVAILABLE: Final = "unavailable"
"""What Home Assistant and Node-RED send for a sensor that they do not reach."""
_NOTHING: Final = (_MISSING - {"none"}) | {UNAVAILABLE, "unknown"}
"""`none` is a state as well, such as that of a button."""
_MODE_CHARACTERS_MAX: Final = 32
_APART: Final = "\u00a0\u202f\u2009'\u2019"
"""Between thousands: spaces at which no line breaks, and apostrophes. They have no other meaning between digits."""


def _form(decimal: str, decimals: str, thousands: str) -> re.Pattern[str]:
    """Return the form of numbers with this decimal mark."""
    whole = rf"(?:[1-9]\d{{0,2}}([{thousands}{_APART}])\d{{3}}(?:\1\d{{3}})*|\d*)"
    return re.compile(
        rf"[+-]?(?=[{decimal}]?\d){whole}(?:[{decimal}]{decimals})?(?:[eE][+-]?\d{{1,3}})?",
        re.ASCII,
    )


_FORMS: Final = {".": _form(".", r"\d*", ","), ",": _form(",", r"\d+", ".")}
"""By decimal mark."""
_USUAL: Final = re.compile(r"-?\d{1,15}\.(?:\d\d?|\d{4,40})(?:[eE][+-]\d\d)?", re.ASCII)
"""Most numbers. They are clear at the first look, as are texts that have other letters than ids."""
_LIKE_A_NUMBER: Final = re.compile(rf"[-+0-9a-fA-F.,{_APART}]*")
_THOUSANDS: Final = re.compile(r"[+-]?[1-9]\d{0,2}([.,])\d{3}(?:\1\d{3})*", re.ASCII)
"""The mark is between thousands, or a decimal one, if it is there once."""
_HEXADECIMAL_ID: Final = (
    r"(?=.{6})(?:(?:0\d+|\d{3,})[eE][+-]?\d+|\d+[eE]\d{3,})"
    r"|(?=.*\d)(?=.*[a-fA-F])[0-9a-fA-F]{8,}"
)
"""Its only letter may be an E. Short ones such as 100e3 are numbers: people type them."""
_ID: Final = re.compile(rf"-?0\d+|[+-]?\d{{16,}}|\+\d{{7,}}|{_HEXADECIMAL_ID}", re.ASCII)
"""Also zeros in front, more digits than a number keeps, and telephone numbers."""
_ID_IN_TABLE: Final = re.compile(_HEXADECIMAL_ID, re.ASCII)
_PADDED: Final = re.compile(r"-?0\d{1,3}", re.ASCII)
"""As hours and displays have it. Longer ones are postcodes and cards."""
_SPACED: Final = re.compile(r"[+-]?[1-9]\d{0,2}(?: \d{3})+(?:[.,]\d+)?", re.ASCII)
"""With plain spaces between thousands, or several numbers."""
_ID_FIELD: Final = re.compile(
    r"(?:^|[\W_]|(?<=[a-z])(?=[A-Z]))"
    r"(?i:(?:id|uid|uuid|rfid|serial|mac|imei|imsi|iccid|card|barcode|ean|gtin|zip|postcode|phone|version|firmware)"
    r"(?:[\W_]?(?:number|no|nr|code))?)\Z"
)
"""The last words of a field's name, as in `card_id`, `serialNumber` and `DS18B20.Id`."""


class Notation:
    """How the numbers of one field or table are written, as far as its texts have shown.

    Args:
        decimal: The decimal mark, `.` or `,`, if somebody has said it.
    """

    __slots__ = ("_decimal", "_has_ids", "_modes", "_seen", "has_numbers")
    _clear = "."
    """This mark is a decimal one as long as nothing else is known: so all programs write it."""

    def __init__(self, decimal: str = "") -> None:
        self._decimal = decimal
        self._seen = ""
        """The decimal marks of the numbers."""
        self.has_numbers = False
        """Whether one of its texts was a number."""
        self._has_ids = False
        self._modes: tuple[str, ...] = ()

    def note(self, text: str) -> bool:
        """Learn from a text. Return whether it has shown anything."""
        text = self._plain(text)
        if _USUAL.fullmatch(text):
            shown = "."
        elif not _LIKE_A_NUMBER.fullmatch(text):
            return self._note_word(text)
        elif _ID.fullmatch(text):
            self._has_ids = True
            return True
        else:
            shown = "" if _THOUSANDS.fullmatch(text) else _decimal_in(text) or ""
        if shown not in self._seen:
            self._seen += shown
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
        """Return the number that a text is; None if it is none, or may be something else."""
        text = self._plain(text)
        if _USUAL.fullmatch(text):
            return float(text)
        if not _LIKE_A_NUMBER.fullmatch(text) or self._is_id(text):
            return None
        thousands = _THOUSANDS.fullmatch(text)
        decimal = self.decimal if thousands else _decimal_in(text)
        if decimal is None and thousands and text.count(thousands[1]) == 1:
            decimal = thousands[1] if thousands[1] == self._clear else None
        return None if decimal is None else _number(text, decimal)

    def doubt(self, text: str) -> str:
        """Return which two numbers a text may be; empty if it is clear."""
        if "," not in text and "." not in text:
            return ""
        text = self._plain(text)
        thousands = _THOUSANDS.fullmatch(text)
        mark = thousands[1] if thousands and text.count(thousands[1]) == 1 else ""
        if self.decimal or mark in {"", self._clear}:
            return ""
        return f"may be {text.replace(mark, '.')} or {text.replace(mark, '')}"

    def _plain(self, text: str) -> str:
        """Return a text without what only pads a number, if it is known to be one."""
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
    """The same for a table of numbers, where zeros in front and many digits make no id.

    Args:
        is_local: Whether a spreadsheet may have written it that has a decimal comma, and so points between thousands.
    """

    __slots__ = ("_clear",)

    def __init__(self, *, is_local: bool) -> None:
        super().__init__()
        self._clear = "" if is_local else "."

    def _is_id(self, text: str) -> bool:
        return _ID_IN_TABLE.fullmatch(text) is not None


def value_of(text: str, notation: Notation | None = None) -> str | float | bool | None:
    """Return what a text means; None if it stands for no value."""
    stripped = text.strip()
    if stripped.lower() in _MISSING:
        return None
    notation = notation or Notation()
    if stripped in _SWITCHES:
        return text if notation.has_modes else _SWITCHES[stripped]
    number = notation.number(stripped)
    return text if number is None else number


def names_an_id(field: str) -> bool:
    """Return whether the name of a field says that its texts are no quantities."""
    return _ID_FIELD.search(field) is not None


def says_nothing(value: object) -> bool:
    """Return whether a value is a text that only says that there is none."""
    return isinstance(value, str) and value.strip().lower() in _NOTHING


def _decimal_in(text: str) -> str | None:
    """Return the decimal mark of a number; empty if it has none, None if the text is no number."""
    for mark, form in _FORMS.items():
        if form.fullmatch(text):
            return mark if mark in text else ""
    return None


def _number(text: str, decimal: str) -> float | None:
    """Return the number in a text; None if it is too large, or has another form."""
    if decimal and not _FORMS[decimal].fullmatch(text):
        return None
    digits = "".join(
        char for char in text if char not in _APART and (char == decimal or char not in ".,")
    )
    if digits.lstrip("+-").isdecimal() and len(digits) < 20:
        return int(digits)
    number = float(digits.replace(",", "."))
    return number if math.isfinite(number) else None

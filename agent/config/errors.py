"""Translates msgspec's error messages about device.toml into its own terms, and adds what to do.

It matches the messages of the pinned version; an unknown message is passed on unchanged.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Final, Literal, get_args, get_origin

import msgspec

from flockmq.agent.text.written_values import TableNotation

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

__all__ = ["Explainer", "number_meant"]

_KINDS: Final = {
    "int": "a whole number",
    "str": 'text in "quotes"',
    "bool": "true or false",
    "float": "a number with a point",
    "array": "a list",
    "object": "a table",
}
"""By msgspec's name of a type: how a message calls it. Dates and times keep msgspec's name."""
_PLACE: Final = re.compile(r" - at `\$\.?(?P<place>[^`]*)`$")
_UNKNOWN: Final = re.compile(r"unknown field `(?P<key>.*)`$", re.DOTALL)
_ABSENT: Final = re.compile(r"missing required field `(?P<key>.*)`$")
_CHOICE: Final = re.compile(r"Invalid enum value '.*'$", re.DOTALL)
_WRONG: Final = re.compile(
    r"Expected `(?P<want>[^`]*)`"
    r"(?:, got `(?P<got>.*)`| matching regex (?P<pattern>.*)|(?P<range>.*))$"
)


def number_meant(word: str) -> str:
    """Return how TOML and JSON write a number such as `.5`, `5.` or `007`; empty if it is none."""
    number = TableNotation(is_local=False).number(word)
    return "" if number is None else repr(number)


class Explainer:
    """Explains errors of a configuration.

    Args:
        tables: The struct of each TOML table, by name; "" for the whole file.
        patterns: By regular expression: what it asks for, in words.
        above: The tables above these in device.toml, such as `sensor.`.
        more_keys: By table: keys that it may have beside those of its struct.
    """

    def __init__(
        self,
        tables: Mapping[str, type[msgspec.Struct]],
        patterns: Mapping[str, str],
        above: str = "",
        more_keys: Mapping[str, Iterable[str]] | None = None,
    ) -> None:
        self._above = above
        self._more_keys = more_keys or {}
        self._tables = tables
        self._patterns = {repr(pattern): words for pattern, words in patterns.items()}

    def explain(self, text: str) -> str:
        """Return a message of msgspec in terms of device.toml, with what to do."""
        found = _PLACE.search(text)
        place = found["place"].replace("[...]", ".NAME") if found else ""  # a key that users choose
        text = _PLACE.sub("", text)
        if unknown := _UNKNOWN.search(text):
            key = unknown["key"]
            return f'unknown key "{key}"{_table(place)}; {self._advice(key, place)}'
        if absent := _ABSENT.search(text):
            return f'the key "{absent["key"]}" is missing{_table(place)}; add it'
        table, _, key = place.rpartition(".")
        what = f'"{key}"{_table(table)}'
        if _CHOICE.match(text):
            return f"{what} must be one of {', '.join(self._choices(key, table))}"
        wrong = _WRONG.match(text)
        if wrong is None:
            return f"{what}: {text}"
        wanted = _in_words(wrong["want"])
        if wrong["pattern"]:
            return f"{what} must be {self._patterns.get(wrong['pattern'], wrong['pattern'])}"
        if wrong["got"]:
            is_single = not table and (wrong["want"], wrong["got"]) == ("array", "object")
            hint = f"; write [[{self._above}{key}]]" if is_single and key in self._tables else ""
            return f"{what} must be {wanted}, not {_KINDS.get(wrong['got'], wrong['got'])}{hint}"
        return f"{what} must be {wanted}{wrong['range'].removesuffix('.0')}"

    def _struct(self, place: str) -> type[msgspec.Struct]:
        return self._tables[place.rpartition(".")[2].partition("[")[0]]

    def _choices(self, key: str, place: str) -> tuple[str, ...]:
        fields = msgspec.structs.fields(self._struct(place))
        return _literals(next(field.type for field in fields if field.encode_name == key))

    def _advice(self, key: str, place: str) -> str:
        import difflib  # noqa: PLC0415 - few files have errors

        more = self._more_keys.get(place.partition("[")[0], ())
        known = (*self._struct(place).__struct_encode_fields__, *more)
        near = difflib.get_close_matches(key, known, n=1)
        if near:
            return f'did you mean "{near[0]}"?'
        whole = self._tables[""].__struct_encode_fields__
        is_above = place and key in whole and key not in self._tables
        hint = "; write this device's own above the first [table]" if is_above else ""
        return f"known keys: {', '.join(known)}{hint}"


def _in_words(wanted: str) -> str:
    """Return types as msgspec names them, such as `bool | int | null`, for people."""
    types = [each for each in wanted.split(" | ") if each != "null"]
    kinds = _KINDS | {"float": "a number"} | ({"int": "a number"} if "float" in types else {})
    words = dict.fromkeys(kinds.get(each, each) for each in types)
    return ", ".join(
        sorted(words, key=_KINDS["bool"].__eq__)
    )  # "true or false" sounds best at the end


def _literals(hint: Any) -> tuple[str, ...]:
    """Return the choices of the first `Literal` in a type."""
    inner = get_args(hint)
    if get_origin(hint) is Literal:
        return inner
    return next((found for each in inner if (found := _literals(each))), ())


def _table(place: str) -> str:
    """Return ` in [broker]`, ` in [[neighbour]] number 2`, or ` in entry 1 of in of [[bridge]] number 1`."""
    outer, _, inner = place.partition(".")
    name, _, index = outer.rstrip("]").partition("[")
    text = f"[[{name}]] number {int(index) + 1}" if index else f"[{name}]"
    if inner:
        name, _, index = inner.rstrip("]").partition("[")
        text = f"entry {int(index) + 1} of {name} of {text}" if index else f"{name} of {text}"
    return f" in {text}" if place else ""

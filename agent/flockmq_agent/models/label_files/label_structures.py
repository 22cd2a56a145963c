"""Parses class names from JSON, YAML, TensorFlow's label maps, and the metadata of ONNX files.

JSON: a list of names, or an object of numbers and names in either order. Either may be the value of a key in KEYS, as
in Hugging Face's `config.json`. YAML: the value of `names`, which YOLO exports also write into the ONNX file. This
module does no I/O.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

KEYS: Final = ("id2label", "names", "categories", "labels", "classes")

_ENTRY: Final = re.compile(
    r"""\s*(?:["']?(?P<number>\d{1,9})["']?\s*:\s*)?"""
    r"""(?:'(?P<single>(?:[^'\\]|\\.|'')*)'|"(?P<double>(?:[^"\\]|\\.)*)"|(?P<bare>[^,'"\[\]{}]+))\s*(?:,|\Z)"""
)
"""An entry of a list or mapping in YAML or Python, with its comma."""
_COMMENT: Final = re.compile(r"\s+#.*$", re.MULTILINE)
_BLOCK: Final = re.compile(r"^names[ \t]*:(?P<value>.*(?:\n(?:[ \t\]}-].*)?)*)", re.MULTILINE)
"""The value of `names`, up to the next key."""
_ITEM: Final = re.compile(r"item\s*\{(?P<fields>[^{}]*)\}")
_FIELD: Final = re.compile(
    r"""(?P<key>id|name|display_name)\s*:\s*(?P<value>\d+|"[^"]*"|'[^']*')"""
)


def in_json(text: str) -> dict[int, str]:
    """Parse JSON labels into class number to name.

    Raises:
        ValueError: The text is not JSON, or has another structure.
    """
    try:
        value: Any = json.loads(text)
    except RecursionError:
        raise ValueError("it is nested too deep; write one name on each line") from None
    if isinstance(value, dict):
        value = next((value[key] for key in KEYS if isinstance(value.get(key), dict | list)), value)
    pairs = enumerate(value) if isinstance(value, list) else value.items()
    names: dict[int, str] = {}
    for key, name in pairs:
        if isinstance(name, dict) and isinstance(name.get("name"), str):
            names[_number(name.get("id", key))] = name["name"]  # a category of COCO
        elif isinstance(name, str):
            names[_number(key)] = name
        else:
            names[_number(name)] = str(key)
    return names


def _number(value: Any) -> int:
    if isinstance(value, int) or (isinstance(value, str) and value.isdecimal()):
        return int(value)
    raise ValueError(
        f"{value!r:.80} is not a valid class number; write a list of names, or a mapping from numbers to names"
    )


def in_label_map(text: str) -> dict[int, str]:
    """Return number to name from a label map of TensorFlow, whose number 0 is the background.

    Raises:
        ValueError: An item has no number or no name.
    """
    names: dict[int, str] = {}
    for item in _ITEM.finditer(text):
        fields = {field["key"]: field["value"].strip("\"'") for field in _FIELD.finditer(item[0])}
        name = fields.get("display_name") or fields.get("name")
        if not name or "id" not in fields:
            raise ValueError(f"{' '.join(item[0].split())!r:.80} has no id or name")
        names[int(fields["id"])] = name
    return names


def yaml_names(text: str) -> str:
    """Return the value of `names` in YAML, without comments; empty if there is none."""
    block = _BLOCK.search(text)
    return _COMMENT.sub("", block["value"]).strip("\n") if block else ""


def in_flow(text: str) -> dict[int, str]:
    """Parse a list or mapping in brackets, as YAML and Python write them, into class number to name.

    Raises:
        ValueError: The text is malformed.
    """
    inner = text.strip()
    if inner[:1] + inner[-1:] not in {"[]", "{}"}:
        raise ValueError(
            "its names are in brackets that are not closed; write one name on each line"
        )
    inner, at = inner[1:-1].strip(), 0
    names: dict[int, str] = {}
    while at < len(inner):
        entry = _ENTRY.match(inner, at)
        if entry is None:
            raise ValueError(
                f"{inner[at : at + 80]!r} is not a list of names; write one name on each line"
            )
        quoted = entry["single"] or entry["double"]
        name = re.sub(r"\\(.)", r"\1", quoted) if quoted else (entry["bare"] or "").strip()
        names[len(names) if entry["number"] is None else int(entry["number"])] = name
        at = entry.end()
    return names

"""python.md: the signatures and docstrings of the package `flockmq`.

Docstrings are read in Google's style. Those below a field describe the field.
"""

from __future__ import annotations

import inspect
import re
import textwrap
from operator import attrgetter
from typing import Any, Final, get_origin

import flockmq.training
from tools.reference.source import declarations

__all__ = ["GROUPS", "paragraphs"]

GROUPS: Final[dict[str, dict[str, tuple[str, ...]]]] = {
    "A broker": {
        "Node": ("start", "stop", "publish", "messages", "dial", "linked", "retained_value"),
        "Neighbour": (),
        "Payload": (),
        "QoS": (),
        "Message": ("json", "retain"),
        "MessageStream": ("close",),
        "Will": (),
    },
    "Calls": {"Calls": ("call", "tell", "serve", "close"), "Request": ("json",), "Handler": ()},
    "Scripts and notebooks": {
        "connect": (),
        "Fleet": (
            "readings",
            "snapshot",
            "publish",
            "report_obstacle",
            "remove_obstacle",
            "dismiss",
            "add_to_count",
            "set_count",
            "add_to_set",
            "remove_from_set",
            "put_record",
            "remove_record",
            "clear_table",
            "records",
            "heartbeat",
            "goodbye",
            "messages",
            "changes",
            "call",
            "infer",
            "close",
        ),
        "BlockingStream": ("close",),
    },
    "A whole device": {
        "load_config": (),
        "Config": (),
        "Device": (
            "start",
            "stop",
            "publish",
            "report_obstacle",
            "remove_obstacle",
            "dismiss",
            "add_to_count",
            "set_count",
            "add_to_set",
            "remove_from_set",
            "put_record",
            "remove_record",
            "clear_table",
            "records",
            "heartbeat",
            "goodbye",
            "messages",
            "linked",
            "port",
            "readings",
            "changes",
            "setting",
            "model_inputs",
            "infer",
            "teach",
            "report",
        ),
        "Answered": (),
        "NewestReadings": (),
        "Change": (),
        "ChangeKind": (),
        "ChangeStream": ("close",),
        "Snapshot": (
            "alive",
            "states",
            "age_ns",
            "age_of_others_ns",
            "agents",
            "objects",
            "floor",
        ),
        "CurrentInputs": (),
        "Heard": (),
        "Seen": (),
        "Observer": (),
    },
    "Sensors": {"Sensor": ("observations",), "Observation": (), "Sighting": (), "FloorScan": ()},
    "The map": {
        "FloorObject": ("age_ms", "position_at"),
        "Floor": ("nearest", "is_watched"),
        "Zone": ("count", "at_least", "is_watched", "kinds"),
    },
    "Tests": {
        "testing.LocalFleet": (
            "add",
            "add_device",
            "device",
            "run",
            "kill",
            "restart",
            "cut",
            "heal",
            "agreed",
        ),
        "testing.LocalSwarm": ("names", "simulator", "publish_model", "wait_for"),
        "testing.run": (),
        "testing.until": (),
    },
    "Training": {
        "training.SwarmEnv": ("reset", "step", "policy", "simulator", "hardware", "time_s", "close")
    },
}
"""The public names by subject, each with its methods for programs. Other methods are for flockmq itself."""
HEAD: Final = """# The Python API

This page lists everything in the package `flockmq`. [python.md](../features/python.md) shows how to use it.
"""
LISTS: Final = {"Args": "Parameters", "Attributes": "Attributes", "Raises": "Raises"}
"""The sections of a docstring that are lists, and their titles on the page."""
RETURNED: Final = {"Floor", "Zone", "BlockingStream", "NewestReadings"}
"""Classes without fields that only flockmq creates."""
WIDTH: Final = 100


class _Bare(str):
    """An annotation that is shown without quotation marks."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)


def _signature(name: str, member: Any) -> str:
    """Return a call as the source shows it, with each parameter on a line of its own if it is long."""
    signature = inspect.signature(member)
    parameters = [
        each.replace(annotation=_bare(each.annotation))
        for each in signature.parameters.values()
        if each.name != "self"
    ]
    result = (
        inspect.Signature.empty if inspect.isclass(member) else _bare(signature.return_annotation)
    )
    text = name + str(signature.replace(parameters=parameters, return_annotation=result))
    if inspect.iscoroutinefunction(member):
        text = f"await {text}"
    if len(text) <= WIDTH:
        return text
    before, _, rest = text.partition("(")
    inside, _, after = rest.rpartition(")")
    lines = re.sub(r", (?=\w+: |\*)", ",\n    ", inside)
    return f"{before}(\n    {lines},\n){after}"


def _bare(annotation: Any) -> Any:
    return _Bare(annotation) if isinstance(annotation, str) else annotation


def _docstring(member: Any, *, omit: str = "") -> list[str]:
    """Return a docstring as Markdown: its paragraphs, and its sections as lists."""
    found = []
    for part in (inspect.getdoc(member) or "").split("\n\n"):
        title, _, body = part.partition(":\n")
        if title == "Returns":
            found.append(f"Returns: {' '.join(body.split())}")
        elif title not in LISTS:
            found.append(part)
        elif title != omit:
            entries = re.split(r"\n(?=\S)", textwrap.dedent(body))
            lines = [re.sub(r"^(\w+): ", r"`\1`: ", " ".join(entry.split())) for entry in entries]
            found += [f"{LISTS[title]}:", "\n".join(f"- {line}" for line in lines)]
    return found


def _fields(owner: type) -> str:
    """Return the fields that a class declares as a list, each with the text below it."""
    defaults = getattr(owner, "_field_defaults", {})
    found = []
    for name, field in declarations(owner).items():
        if not name.startswith("_"):
            default = f" = {defaults[name]!r}" if name in defaults else ""
            text = field.docstring and f": {field.docstring}"
            found.append(f"- `{name}: {field.annotation}{default}`{text}")
    return "\n".join(found)


def _repeats_device(method: str) -> bool:
    """Return whether a method of `Fleet` has the signature of `Device`'s, and no details of its own."""
    own, other = getattr(flockmq.Fleet, method), getattr(flockmq.Device, method, None)
    return (
        inspect.isfunction(other)
        and inspect.signature(own) == inspect.signature(other)
        and len(_docstring(own)) == 1
    )


def _entry(name: str, methods: tuple[str, ...]) -> list[str]:
    """Return the entry of a function, or of a class with its fields or signature, and its methods."""
    member = attrgetter(name)(flockmq)
    found = [f"### {name}"]
    if not callable(member) or get_origin(member):
        return [*found, f"`{re.sub(r'[a-z.]+[.]', '', str(member))}`"]
    if member is flockmq.Config:
        keys = "Its fields are [the keys of `device.toml`](keys.md#devicetoml)."
        return [*found, *_docstring(member), keys]
    fields = _fields(member) if inspect.isclass(member) else ""
    if fields:
        found += [*_docstring(member, omit="Args"), fields]
    elif inspect.isclass(member) and (
        name in RETURNED
        or not ({"__init__", "__new__"} & {*vars(member)} or member is flockmq.Device)
    ):
        found += _docstring(member, omit="Args")  # programs do not create it
    else:
        found += [f"```python\n{_signature(name, member)}\n```", *_docstring(member)]
    twins = [each for each in methods if member is flockmq.Fleet and _repeats_device(each)]
    if twins:
        names = ", ".join(f"`{each}`" for each in twins)
        found.append(f"These methods are those of [Device](#device), without `await`: {names}.")
    for method in (each for each in methods if each not in twins):
        function = getattr(member, method)
        if isinstance(function, property):
            result = inspect.signature(function.fget).return_annotation
            found += [f"```python\n{method}: {result}\n```", *_docstring(function)]
            continue
        found += [f"```python\n{_signature(method, function)}\n```", *_docstring(function)]
    return found


def _errors() -> list[str]:
    """Return the table of errors."""
    rows = ["| error | kind of | when |", "|---|---|---|"]
    for name in flockmq.__all__:
        member = getattr(flockmq, name)
        if inspect.isclass(member) and issubclass(member, Exception):
            kinds = [
                each.__name__ for each in member.__mro__[1:] if each.__name__ in flockmq.__all__
            ]
            text = " ".join((inspect.getdoc(member) or "").split())
            if name != member.__name__:
                text = f"The earlier name of `{member.__name__}`."
            rows.append(f"| `{name}` | {f'`{kinds[0]}`' if kinds else ''} | {text} |")
    return ["## Errors", "\n".join(rows)]


def paragraphs() -> list[str]:
    """Return the page."""
    parts = [HEAD]
    for title, names in GROUPS.items():
        parts.append(f"## {title}")
        for name, methods in names.items():
            parts += _entry(name, methods)
    return [*parts, *_errors()]

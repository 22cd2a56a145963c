"""Reads what the source says about constants and fields, which Python does not keep at run time."""

import ast
import inspect
from functools import cache
from itertools import pairwise
from pathlib import Path
from types import ModuleType
from typing import Final, NamedTuple

__all__ = ["ROOT", "Declaration", "declarations", "described"]

ROOT: Final = Path(__file__).parents[2]


class Declaration(NamedTuple):
    """A constant or a field."""

    annotation: str
    docstring: str
    comment: str
    """The comment lines directly above it."""


@cache
def declarations(owner: type | ModuleType) -> dict[str, Declaration]:
    """Return the annotated names of a module, or of a class without its bases."""
    source = Path(inspect.getfile(owner)).read_text(encoding="utf-8")
    lines, body = source.split("\n"), ast.parse(source).body
    if isinstance(owner, type):
        classes = {each.name: each for each in body if isinstance(each, ast.ClassDef)}
        body = classes[owner.__name__].body
    found = {}
    for node, below in pairwise([*body, ast.Pass()]):
        if not isinstance(node, ast.AnnAssign):
            continue
        docstring = comment = ""
        if isinstance(below, ast.Expr) and isinstance(below.value, ast.Constant):
            docstring = " ".join(str(below.value.value).split())
        for line in map(str.strip, reversed(lines[: node.lineno - 1])):
            if not line.startswith("#"):
                break
            comment = line[1:] + comment
        annotation = ast.unparse(node.annotation)
        found[ast.unparse(node.target)] = Declaration(annotation, docstring, comment.strip())
    return found


def described(name: str, text: str | None) -> str:
    """Return the description of something in the reference. Raises ValueError if there is none."""
    if not text:
        raise ValueError(f"{name} is in the reference; give it a docstring or a help text")
    return text

"""The broker's interface to the built-in agent and the package `flockmq`, which import nothing else of the broker.

Each module here lists the names that it offers as imports below `if TYPE_CHECKING`. Editors and type checkers follow
these imports; at run time `lazy_exports` performs each on first use. So a command that needs one constant loads neither
the node nor cryptography. To offer another name, add its import to the list.
"""

import ast
from collections.abc import Callable
from pathlib import Path
from typing import Any

__all__ = ["lazy_exports"]


def lazy_exports(file: str) -> Callable[[str], Any]:
    """Return a module's `__getattr__`, which imports the names that the module's `if TYPE_CHECKING` block lists."""
    (block,) = (
        node for node in ast.parse(Path(file).read_bytes()).body if isinstance(node, ast.If)
    )
    sources = {
        alias.name: statement.module
        for statement in block.body
        if isinstance(statement, ast.ImportFrom) and statement.module
        for alias in statement.names
    }

    def export(name: str) -> Any:
        if name not in sources:
            raise AttributeError(f"{file} does not offer {name!r}")
        return getattr(__import__(sources[name], fromlist=[name]), name)

    return export

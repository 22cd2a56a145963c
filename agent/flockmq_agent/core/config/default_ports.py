"""The tables with the two ports that `flockmq fleet init` and `enroll` write into a new device.toml.

Setup scripts may append either table to that file. TOML forbids a table twice, so one that is added replaces the
generated one before the file is parsed.
"""

from __future__ import annotations

import re
import tomllib
from typing import Any, Final

from flockmq_agent.core.config.tables.amqtt import PORT, STANDARD_PORT

_BROKER: Final = f"[broker]\nport = {PORT}\n"
_AMQTT: Final = f"[amqtt]\nport = {STANDARD_PORT}\nguarded = true\n"
TABLES: Final = _BROKER, _AMQTT


def without_replaced_tables(text: str) -> str:
    """Blank the generated tables that the text of a device.toml has a second time. Line numbers stay as they are.

    An added `[amqtt]` replaces both, since it was written for flockmq's own port at its default.
    """
    if (blanked := _blank(text, _AMQTT)) != text and _has_table(blanked, "amqtt"):
        return _blank(blanked, _BROKER)
    if (blanked := _blank(text, _BROKER)) != text and _has_table(blanked, "broker"):
        return blanked
    return text


def replaced_by(added: dict[str, Any], own: dict[str, Any]) -> set[str]:
    """Return the names of the generated tables in `own` that the tables of another file replace, by the same rule."""
    generated = tomllib.loads("".join(TABLES))
    unchanged = {name for name, table in generated.items() if own.get(name) == table}
    replaced = unchanged & added.keys()
    return unchanged if "amqtt" in replaced else replaced


def _blank(text: str, table: str) -> str:
    """Replace a table by empty lines, unless the user has changed or extended it."""
    lines = r"\r?\n".join(map(re.escape, table.split("\n")))
    return re.sub(rf"(?m)^{lines}(?=\s*(\[|\Z))", "\n" * table.count("\n"), text, count=1)


def _has_table(text: str, name: str) -> bool:
    return re.search(rf"(?m)^[ \t]*\[[ \t]*{name}[ \t]*\]", text) is not None

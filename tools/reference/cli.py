"""cli.md: the commands and their options. It reads their definitions, since `--help` depends on the terminal."""

import inspect
from collections.abc import Iterator
from typing import Any, Final

from typer.main import get_command

from flockmq.cli.program import program
from tools.reference.markdown import link, table, tables_without_repeats
from tools.reference.source import described

__all__ = ["paragraphs"]

HEAD: Final = """# The command line

`flockmq help` lists the commands, and `flockmq help status` the options of one. Commands connect to the device on this
machine, unless an option, an environment variable or [flockmq.toml](keys.md#flockmqtoml) names another one.
"""
HEADER: Final = ("option", "default", "meaning")
COMMON: Final = "Common options"
COMMON_USES_MIN: Final = 5
"""An option that this many commands have is described only once."""


def _commands(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    if not command.hidden:
        yield name, command
        for word, each in getattr(command, "commands", {}).items():
            yield from _commands(f"{name} {word}", each)


def _row(option: Any) -> tuple[str, str, str]:
    value = "|".join(getattr(option.type, "choices", ())) or option.metavar
    if option.param_type_name == "argument":
        usage = value or option.name.upper()
    else:
        usage = ", ".join([*option.opts, *option.secondary_opts])
        if not option.is_flag:
            usage += f" {value or ('TEXT' if option.type.name == 'str' else 'N')}" * option.nargs
    given = getattr(option.default, "value", option.default)
    default = "" if given is None or given is False or given == "" else f"`{given}`"
    meaning = described(usage, option.help)
    if option.envvar:
        meaning += f" Environment: `{option.envvar}`."
    return f"`{usage}`", "required" if option.required else default, meaning


def paragraphs() -> Iterator[str]:
    """Yield the page."""
    commands = dict(_commands("flockmq", get_command(program())))
    options = {
        name: {_row(each): each.opts[0] for each in command.params if not each.hidden}
        for name, command in commands.items()
    }
    uses = [row for rows in options.values() for row in rows]
    common = dict.fromkeys(row for row in uses if uses.count(row) >= COMMON_USES_MIN)
    # In alphabetical order, `model publish` describes the options that `swarm publish` passes on to it.
    own = {name: [row for row in options[name] if row not in common] for name in sorted(options)}
    tables = tables_without_repeats(HEADER, own)
    yield HEAD
    yield " · ".join(link(name.split()[1], name) for name in commands if name.count(" ") == 1)
    yield f"## {COMMON}"
    yield table(HEADER, common)
    for name, command in commands.items():
        yield f"{'#' * max(2, len(name.split()))} {name}"
        yield inspect.cleandoc(described(name, command.help))
        yield from tables[name]
        if shared := [f"`{flag}`" for row, flag in options[name].items() if row in common]:
            yield f"{link(COMMON, COMMON)}: {', '.join(shared)}."

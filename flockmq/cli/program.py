"""The command tree of the program `flockmq`, imported lazily.

Each command or group in `--help` has the folder of its name in `commands/`. There, `app.py` defines names and options,
and the other modules implement them. Only the modules of the invoked command are imported. Optional features add
their commands through `optional_table.py`.

The modules that define options do not postpone annotations (`from __future__ import annotations`): typer would evaluate
each several times, which costs 80 ms of CPU time at each start (measured).
"""

from copy import copy
from importlib import import_module
from typing import Annotated, Final

import typer
from typer.main import get_command_name
from typer.models import CommandInfo

from flockmq.features.part_table import FEATURES, in_order

_COMMANDS: Final = ("run", "broker", "doctor", "demo", "sub", "pub", "trace", "status")
_GROUPS: Final = ("swarm", "messages", "fleet", "model", "setting", "user")
_OPTIONAL: Final = {
    (command.parent, command.name): (feature, command)
    for feature in FEATURES
    for command in feature.commands
}


def _show_version(is_requested: bool) -> None:  # noqa: FBT001 - as typer calls it
    if is_requested:
        from flockmq.version import version

        typer.echo(f"flockmq {version()}")
        raise typer.Exit


def flockmq(
    _version: Annotated[
        bool,
        typer.Option(
            "--version", callback=_show_version, is_eager=True, help="Show the version and exit."
        ),
    ] = False,
) -> None:
    """Define the options of the program itself."""


def program(name: str = "", subcommand: str = "") -> typer.Typer:
    """Build the program with only the named command or group, or with all commands if the name is unknown.

    Of a group, only `subcommand` is prepared, unless it is unknown. Importing and preparing the other commands would
    take 30 ms of CPU time (measured).
    """
    app = typer.Typer(
        no_args_is_help=True,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        callback=flockmq,
        context_settings={
            "help_option_names": ["--help", "-h"]
        },  # except in commands where `-h` is --host
        help="An MQTT broker mesh for edge AI: every device runs its own broker, and all share one view of the world.",
    )
    names = _with_optional("", [*_COMMANDS, *_GROUPS], name)
    if name in names:
        _add(app, name, subcommand)
    else:
        for command_name in names:
            _add(app, command_name)
    return app


def _add(app: typer.Typer, name: str, subcommand: str = "") -> None:
    """Add the command or group of this name."""
    is_group = _OPTIONAL["", name][1].is_group if ("", name) in _OPTIONAL else name in _GROUPS
    if not is_group:
        app.registered_commands.append(_command(name, name))
        return
    group = copy(_declared(name))
    names = _with_optional(name, [_name(info) for info in group.registered_commands], subcommand)
    called = [subcommand] if subcommand in names else names
    group.registered_commands = [_command(name, command_name) for command_name in called]
    app.add_typer(group, name=name)


def _with_optional(parent: str, names: list[str], called: str) -> list[str]:
    """Add the commands of the installed features. The called one is added anyway, so that it says what is missing."""
    after = {
        command.name: command.after for _, command in _OPTIONAL.values() if command.parent == parent
    }
    return [
        name for name in in_order(names, after) if name == called or _is_installed(parent, name)
    ]


def _is_installed(parent: str, name: str) -> bool:
    return (parent, name) not in _OPTIONAL or _OPTIONAL[parent, name][0].is_installed


def _declared(folder: str, command: str = "") -> typer.Typer:
    """Import the app that declares a command or group. Raises `ConfigError` if its feature is not installed."""
    module = f"flockmq.cli.commands.{folder}.app"
    if entry := _OPTIONAL.get((folder, command)) or _OPTIONAL.get(("", folder)):
        feature, optional = entry
        feature.require(f"the command `{optional.name}`")
        module = feature.full_name(optional.module)
    app: typer.Typer = import_module(module).app
    return app


def _command(folder: str, name: str) -> CommandInfo:
    return next(
        command for command in _declared(folder, name).registered_commands if _name(command) == name
    )


def _name(command: CommandInfo) -> str:
    return command.name or get_command_name(getattr(command.callback, "__name__", ""))

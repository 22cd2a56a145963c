"""The command tree of the program `flockmq`, imported lazily.

Each command or group in `--help` has the folder of its name in `commands/`. There, `app.py` defines names and options,
and the other modules implement them. Only the modules of the invoked command are imported.

The modules that define options do not postpone annotations (`from __future__ import annotations`): typer would evaluate
each several times, which costs 80 ms of CPU time at each start (measured).
"""

from copy import copy
from importlib import import_module
from typing import Annotated, Final

import typer
from typer.main import get_command_name
from typer.models import CommandInfo

_COMMANDS: Final = (
    "run", "broker", "doctor", "demo", "sub", "pub", "trace", "status", "stops", "release",
)  # fmt: skip
_GROUPS: Final = ("swarm", "messages", "fleet", "hall", "model", "setting", "user")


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
    names = (*_COMMANDS, *_GROUPS)
    if name in names:
        _add(app, name, subcommand)
    else:
        for command_name in names:
            _add(app, command_name)
    return app


def _add(app: typer.Typer, name: str, subcommand: str = "") -> None:
    """Add the command or group of this name."""
    declared: typer.Typer = import_module(f"flockmq.cli.commands.{name}.app").app
    commands = {_name(command): command for command in declared.registered_commands}
    if name in _COMMANDS:
        app.registered_commands.append(commands[name])
        return
    group = copy(declared)
    if subcommand in commands:
        group.registered_commands = [commands[subcommand]]
    app.add_typer(group, name=name)


def _name(command: CommandInfo) -> str:
    return command.name or get_command_name(getattr(command.callback, "__name__", ""))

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

_COMMANDS: Final = ("run", "broker", "doctor", "demo", "sub", "pub", "trace", "status", "stops", "release")  # fmt: skip
_GROUPS: Final = ("messages", "fleet", "hall", "model", "setting", "user")
_ALIASES: Final = {
    "ca": ("fleet", ""),
    "detect": ("model", "detect"),
    "enroll": ("fleet", "enroll"),
    "labels": ("model", "labels"),
    "record": ("messages", "record"),
    "remove": ("fleet", "remove"),
    "replay": ("messages", "replay"),
    "sites": ("status", "sites"),
    "teach": ("model", "teach"),
    "top": ("status", "top"),
    "watch": ("sub", "sub"),
    "world": ("status", "world"),
}
"""The spellings of earlier releases, which `--help` hides: the folder and the command of each, or "" for a group."""


def _show_version(wanted: bool) -> None:  # noqa: FBT001 - as typer calls it
    if wanted:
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
    places = {each: (each, each) for each in _COMMANDS} | {each: (each, "") for each in _GROUPS}
    places |= _ALIASES
    if name in places:
        _add(app, name, *places[name], subcommand)
    else:
        for each, place in places.items():
            _add(app, each, *place)
    return app


def _add(app: typer.Typer, name: str, folder: str, command: str, subcommand: str = "") -> None:
    """Add one command of a folder under `name`, or the whole folder as a group if `command` is empty."""
    declared: typer.Typer = import_module(f"flockmq_agent.cli.commands.{folder}.app").app
    if not command:
        group = copy(declared)
        called = [each for each in declared.registered_commands if _name(each) == subcommand]
        group.registered_commands = called or declared.registered_commands
        app.add_typer(group, name=name, hidden=name in _ALIASES)
        return
    added = copy(next(each for each in declared.registered_commands if _name(each) == command))
    added.name, added.hidden = name, name in _ALIASES
    app.registered_commands.append(added)


def _name(command: CommandInfo) -> str:
    return command.name or get_command_name(getattr(command.callback, "__name__", ""))

"""The command tree of the program `flockmq`, imported lazily.

Each folder next to this module holds one group of commands: `program.py` defines their names and options, and the
other modules implement them. Only the group and the modules of the invoked command are imported.

The modules that define options do not postpone annotations (`from __future__ import annotations`): typer would evaluate
each several times, which costs 80 ms of CPU time at each start (measured).
"""

from copy import copy
from importlib import import_module
from typing import Annotated, Final

import typer
from typer.main import get_command_name
from typer.models import CommandInfo

__all__ = ["program"]

_COMMANDS: Final = {
    "run": "device", "broker": "device", "doctor": "doctor", "demo": "device", "sub": "messages", "pub": "messages",
    "trace": "messages", "status": "device", "stops": "device",
}  # fmt: skip
"""The top-level commands that `--help` shows, and the folder that defines each."""
_GROUPS: Final = {
    "messages": ("Record messages, publish them again, and try mappings on them.", {
        "record": "messages", "replay": "messages", "map": "messages",
    }),
    "fleet": ("Manage the fleet's members and their certificates.", {
        "init": "ca", "invite": "ca", "enroll": "device", "issue": "ca", "list": "ca", "renew": "ca", "revoke": "ca",
        "remove": "device", "keep": "ca", "calibrate": "device",
    }),
    "model": ("Publish models to a fleet, and inspect their state.", {
        "pack": "model", "publish": "model", "status": "model", "rollback": "model", "history": "model",
        "detect": "device", "teach": "device", "labels": "device",
    }),
    "setting": ("Change settings that all devices read.", {"set": "setting", "show": "setting", "history": "setting"}),
    "user": ("Manage the users that can log in to a device with a password.", {
        "add": "user", "import": "user", "remove": "user", "list": "user",
    }),
}  # fmt: skip
"""The groups that `--help` shows, each with its help text and the folder of each of its commands."""
_HIDDEN_IN_GROUP: Final = {"fleet": "ca", "model": "model"}
"""By group: a folder whose remaining, rarely used commands are added to the group as hidden commands."""
_TOP_LEVEL_FOLDERS: Final = ("device", "messages", "doctor")
"""Folders whose commands also work at top level, as in earlier releases. Commands not in `_COMMANDS` are hidden."""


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


def program(name: str = "") -> typer.Typer:
    """Build the program with only the named command or group, or with all commands if the name is unknown.

    Importing and preparing the other commands would take 30 ms of CPU time (measured).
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
    if name in _GROUPS:
        app.add_typer(_group(name), name=name)
        return app
    if name == "ca":
        app.add_typer(_folder("ca"), name="ca")
        return app
    if name in _COMMANDS:
        app.registered_commands.append(_command(_COMMANDS[name], name))
        return app
    app.registered_commands += [
        _command(folder, each) for each, folder in _COMMANDS.items() if not name
    ]
    for folder in _TOP_LEVEL_FOLDERS:
        hidden = _hidden(folder, _COMMANDS)
        if matching := [each for each in hidden if _name(each) == name]:
            app.registered_commands = matching
            return app
        app.registered_commands += hidden
    if name:  # unknown command: the error message needs the full list
        return program()
    for group in _GROUPS:
        app.add_typer(_group(group), name=group)
    app.add_typer(_folder("ca"), name="ca", hidden=True)
    return app


def _group(name: str) -> typer.Typer:
    """Return a group of commands."""
    about, commands = _GROUPS[name]
    group = typer.Typer(no_args_is_help=True, rich_markup_mode=None, help=about)
    group.registered_commands += [_command(folder, each) for each, folder in commands.items()]
    if name in _HIDDEN_IN_GROUP:
        group.registered_commands += _hidden(_HIDDEN_IN_GROUP[name], commands)
    return group


def _folder(name: str) -> typer.Typer:
    """Return all commands of a folder."""
    commands: typer.Typer = getattr(
        import_module(f"flockmq_agent.cli.commands.{name}.app"), f"{name}_app"
    )
    return commands


def _command(folder: str, name: str) -> CommandInfo:
    return next(each for each in _folder(folder).registered_commands if _name(each) == name)


def _hidden(folder: str, shown: dict[str, str]) -> list[CommandInfo]:
    """Return hidden copies of a folder's commands that are not in `shown`."""
    hidden = [
        copy(each) for each in _folder(folder).registered_commands if _name(each) not in shown
    ]
    for each in hidden:
        each.hidden = True
    return hidden


def _name(command: CommandInfo) -> str:
    return command.name or get_command_name(getattr(command.callback, "__name__", ""))

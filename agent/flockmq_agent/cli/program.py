"""The commands of the program `flockmq`.

Each folder beside this module holds one group of commands: `program.py` defines their names and options, the other
modules do the work. Only the group and the modules of the called command are imported.

The modules that define options do not postpone annotations (`from __future__ import annotations`): typer would evaluate
each several times, for 80 ms of processor time at each start (measured).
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
    "trace": "messages", "status": "device",
}  # fmt: skip
"""The commands without a group that `--help` shows, and the folder of each."""
_GROUPS: Final = {
    "messages": ("Record messages, and publish them again.", {"record": "messages", "replay": "messages"}),
    "fleet": ("Manage the fleet's members and their certificates.", {
        "init": "ca", "invite": "ca", "enroll": "device", "issue": "ca", "list": "ca", "renew": "ca", "revoke": "ca",
        "remove": "device", "keep": "ca",
    }),
    "model": ("Publish models to a fleet, and look at what they do.", {
        "pack": "model", "publish": "model", "status": "model", "rollback": "model", "history": "model",
        "detect": "device", "teach": "device", "labels": "device",
    }),
    "setting": ("Change settings that all devices read.", {"set": "setting", "show": "setting", "history": "setting"}),
    "user": ("Manage the users that can log in to a device with a password.", {
        "add": "user", "remove": "user", "list": "user",
    }),
}  # fmt: skip
"""The groups that `--help` shows, with their help, and the folder of each command."""
_RARE: Final = {"fleet": "ca", "model": "model"}
"""Folders whose other commands work in a group, but are not shown."""
_UNNAMED: Final = ("device", "messages", "doctor")
"""Folders whose commands work without a group, as in earlier releases; those that are not in `_COMMANDS` are hidden."""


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
    """Return the program with only the command or group of this name, or all of it if there is none.

    Importing and preparing the others would take 30 ms of processor time (measured).
    """
    app = typer.Typer(
        no_args_is_help=True,
        pretty_exceptions_enable=False,
        rich_markup_mode=None,
        callback=flockmq,
        context_settings={
            "help_option_names": ["--help", "-h"]
        },  # `-h` is --host where a command has that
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
    for folder in _UNNAMED:
        hidden = _hidden(folder, _COMMANDS)
        if found := [each for each in hidden if _name(each) == name]:
            app.registered_commands = found
            return app
        app.registered_commands += hidden
    if name:  # it is misspelt, and the message lists what there is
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
    if name in _RARE:
        group.registered_commands += _hidden(_RARE[name], commands)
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
    """Return the commands of a folder that are not shown."""
    found = [copy(each) for each in _folder(folder).registered_commands if _name(each) not in shown]
    for each in found:
        each.hidden = True
    return found


def _name(command: CommandInfo) -> str:
    return command.name or get_command_name(getattr(command.callback, "__name__", ""))

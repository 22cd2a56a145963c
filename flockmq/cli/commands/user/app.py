"""Names and options of the commands `flockmq user ...`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import Json, RoleName, device_file_option, path_option
from flockmq.cli.service.service_files import USERS

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Manage the users that can log in to a device with a password.",
)

File = Annotated[Path, device_file_option(help="Users file, as set in [users] of device.toml.")]
Name = Annotated[str, typer.Argument(help="Name of the user.")]


@app.command()
def add(
    name: Name,
    role: Annotated[
        RoleName | None,
        typer.Option(
            help="device: same rights as programs on the device; operator: manages the fleet; viewer: only reads. "
            "New users default to `device`."
        ),
    ] = None,
    file: File = USERS,
) -> None:
    """Add a user, or change a user's password.

    The password is prompted for, or read from standard input.
    """
    from flockmq.cli.commands.user import users as user
    from flockmq_broker.api.security import Role

    user.add(file, name, None if role is None else Role(role))


@app.command("import")
def import_mosquitto(
    passwords: Annotated[Path | None, path_option(help="Mosquitto's password_file.")] = None,
    acl: Annotated[Path | None, path_option(help="Mosquitto's acl_file.")] = None,
    file: File = USERS,
) -> None:
    """Import users and their topic rights from Mosquitto.

    New users get the role `device`. The ACL replaces an earlier one.
    """
    from flockmq.cli.commands.user import users as user

    if passwords is None and acl is None:
        raise typer.BadParameter("specify a file to import with --passwords or --acl")
    user.import_mosquitto(file, passwords, acl)


@app.command()
def remove(name: Name, file: File = USERS) -> None:
    """Remove a user; open connections are closed within a second."""
    from flockmq.cli.commands.user import users as user

    user.remove(file, name)


@app.command("list")
def list_users(file: File = USERS, json: Json = False) -> None:
    """List the users and their roles."""
    from flockmq.cli.commands.user import users as user

    user.list_users(file, as_json=json)

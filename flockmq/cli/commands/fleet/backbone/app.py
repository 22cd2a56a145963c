"""The options of `flockmq fleet backbone`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import (
    host_of,
    path_option,
)
from flockmq.cli.commands.fleet.app import CA, Directory

app = typer.Typer(rich_markup_mode=None)


@app.command()
def backbone(
    hosts: Annotated[
        list[str],
        typer.Argument(
            metavar="HOST...", help="Addresses and names at which gateways reach the broker."
        ),
    ],
    out: Annotated[Path, path_option(help="Folder to create or update.")] = Path("backbone"),
    folder: Annotated[
        str, typer.Option(help="Where the files will be on the broker's machine; by default --out.")
    ] = "",
    nats: Annotated[
        bool, typer.Option("--nats", help="Configure a nats-server on each HOST instead.")
    ] = False,
    directory: Directory = CA,
) -> None:
    """Prepare the broker that joins the fleet's sites.

    Generates the configuration, certificate and access rules for Mosquitto.
    """
    from flockmq.cli.commands.fleet.backbone.backbone import prepare

    prepare(directory, [host_of("HOST", host) for host in hosts], out, folder, nats=nats)

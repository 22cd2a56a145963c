"""Names and options of the commands `flockmq hall ...`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import Json
from flockmq.cli.commands.setting.app import After, Sites
from flockmq.cli.connection.options import ConnectionOptions, connects_to_any_device

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Give all devices the walls, shelves and zones.",
)


@app.command("set")
@connects_to_any_device
def set_hall(
    file: Annotated[
        Path,
        typer.Argument(
            help="A TOML file with walls, solid and zones; see docs/guide/commission.md."
        ),
    ],
    connection: ConnectionOptions,
    after: After = None,
    site: Sites = None,
    json: Json = False,
) -> None:
    """Replace the floor plan of a frame on all devices. With --identity the change is signed by that operator."""
    from flockmq.cli.commands.hall.hall import set_hall as set_from_file
    from flockmq.cli.output.text import print_result

    target = connection.target()
    print_result(lambda: set_from_file(target, file, after, tuple(site or ())), as_json=json)


@app.command()
@connects_to_any_device
def show(
    connection: ConnectionOptions,
    frame: Annotated[
        str, typer.Argument(help="The frame, if the site has several floor plans.")
    ] = "",
    json: Json = False,
) -> None:
    """Print the site's floor plan as a file for `flockmq hall set`."""
    from flockmq.cli.commands.hall.hall import show as show_hall

    show_hall(connection.target(), frame, as_json=json)

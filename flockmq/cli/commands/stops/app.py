"""The options of `flockmq stops`."""

from typing import Annotated

import typer

from flockmq.cli.arguments import (
    Json,
)
from flockmq.cli.connection.options import (
    ConnectionOptions,
    connects_to_device,
    run_async,
)

app = typer.Typer(rich_markup_mode=None)


@app.command()
@connects_to_device
def stops(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Id of the device with the command.")],
    connection: ConnectionOptions,
    at: Annotated[
        str | None,
        typer.Option(
            help='A minute of local time: 14:02 or "2026-03-01 14:02". Default: the newest stops.'
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Show why a robot has stopped or used its fallback value.

    Ask any device of its site. The robot keeps its records across a restart only with [history].

    A stop is a pause, or else the safest value, which is 0 without `safe`. Other slowing down is not recorded.
    """
    from flockmq.cli.commands.stops.stops import print_stops

    run_async(print_stops(connection.target(), name, at, as_json=json))

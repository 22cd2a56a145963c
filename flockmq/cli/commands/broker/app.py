"""The options of `flockmq broker`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import (
    LOOPBACK,
    host_of,
    path_option,
)

app = typer.Typer(rich_markup_mode=None)


@app.command()
def broker(
    port: Annotated[
        int, typer.Option("--port", "-p", min=0, max=65_535, help="Port; 0 picks a free one.")
    ] = 1883,
    host: Annotated[str, typer.Option(help="Loopback address to listen on.")] = LOOPBACK,
    name: Annotated[str, typer.Option(help="ID of this broker in the mesh.")] = "broker",
    state: Annotated[
        Path | None,
        path_option(help="State directory; without one, nothing survives a restart."),
    ] = None,
    neighbour: Annotated[
        list[str] | None,
        typer.Option(help="Broker to link to, as name=host:port; may be repeated."),
    ] = None,
) -> None:
    """Run only a broker and its links, unencrypted, on loopback."""
    from flockmq.cli.commands.broker.broker_options import check_broker, parse_neighbours
    from flockmq.cli.commands.run.serve import run_broker

    host = host_of("--host", host, port)
    check_broker(name, host)
    run_broker(name, host, port, state, parse_neighbours(name, neighbour or []))

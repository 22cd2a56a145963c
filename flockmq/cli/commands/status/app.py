"""The options of `flockmq status`, and of its former spellings `world`, `sites` and `top`."""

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
def status(
    connection: ConnectionOptions,
    json: Json = False,
    check: Annotated[
        bool,
        typer.Option(
            "--check", help="Only list problems; the exit status is 1 if any needs attention."
        ),
    ] = False,
    watch: Annotated[
        bool, typer.Option("--watch", help="Show devices, links, topics and latencies live.")
    ] = False,
    world: Annotated[
        bool, typer.Option("--world", help="Show all known readings, results and objects.")
    ] = False,
    sites: Annotated[bool, typer.Option("--sites", help="Show all sites on the backbone.")] = False,
) -> None:
    """List the fleet's problems, with causes and suggested fixes.

    Also shows the links, sensors and models of the connected device.
    """
    if check + watch + world + sites > 1:
        raise typer.BadParameter("use only one of --check, --watch, --world and --sites")
    target = connection.target()
    if watch:
        from flockmq.cli.commands.status.watch.live import top as do_top

        raise typer.Exit(run_async(do_top(target, as_json=json)))
    if world:
        from flockmq.cli.commands.status.world import world as do_world

        run_async(do_world(target, as_json=json))
        return
    if sites:
        from flockmq.cli.commands.status.sites import sites as do_sites

        run_async(do_sites(target, as_json=json))
        return
    from flockmq.cli.commands.status.report import status as do_status

    raise typer.Exit(run_async(do_status(target, as_json=json, only_check=check)))

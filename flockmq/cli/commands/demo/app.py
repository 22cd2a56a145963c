"""The options of `flockmq demo`."""

from enum import StrEnum
from typing import Annotated

import typer

from flockmq.cli.arguments import first_port_option, number_option

app = typer.Typer(rich_markup_mode=None)


class DemoName(StrEnum):
    """The demonstrations."""

    CITY = "city"
    HALL = "hall"
    SWARM = "swarm"


@app.command()
def demo(
    name: Annotated[
        DemoName,
        typer.Argument(
            metavar="[NAME]",
            help="swarm: rovers share obstacles, tasks and a model. "
            "hall: robots slow down for people that other devices see. city: road junctions forecast traffic.",
        ),
    ] = DemoName.SWARM,
    headless: Annotated[
        bool,
        typer.Option(
            "--headless",
            help="Run as an automated check that exits when it is done. The city demo omits its live table.",
        ),
    ] = False,
    seconds: Annotated[
        float | None,
        number_option(
            min=1,
            help="In the city demo, how long to run (by default until Ctrl-C, or 30 s with --headless). "
            "In the swarm and hall demos, the time before the first fault.",
        ),
    ] = None,
    json: Annotated[
        bool, typer.Option("--json", help="Print the results as one JSON object on the last line.")
    ] = False,
    calm: Annotated[bool, typer.Option("--calm", help="Do not inject faults.")] = False,
    speed: Annotated[
        float | None,
        number_option(
            min=0.1,
            max=100,
            help="Simulated seconds per real second in the city demo; by default 10.",
        ),
    ] = None,
    stages: Annotated[
        bool,
        typer.Option(
            "--stages",
            help="In the city demo, split one model across three devices, with one stage on each.",
        ),
    ] = False,
    seed: Annotated[
        int | None,
        typer.Option(
            min=0,
            max=2**32,
            help="Random seed for the people and sensors in the hall demo; by default 1.",
        ),
    ] = None,
    port: Annotated[
        int | None,
        first_port_option(
            help="Port of the first device. The default is 1901 in the swarm demo and 18831 in the others, or a "
            "free port if that is in use."
        ),
    ] = None,
) -> None:
    """Run five devices on this machine as a demonstration."""
    if name is not DemoName.CITY and (stages or speed is not None):
        raise typer.BadParameter("--speed and --stages apply only to `flockmq demo city`")
    if name is DemoName.HALL:
        from flockmq.cli.apps.hall.command import HallOptions
        from flockmq.cli.apps.hall.command import demo as run_hall

        seed = 1 if seed is None else seed
        raise typer.Exit(run_hall(HallOptions(headless, seconds, json, calm, seed, port)))
    if seed is not None:
        raise typer.BadParameter("--seed applies only to `flockmq demo hall`")
    if name is DemoName.SWARM:
        from flockmq.cli.apps.swarm.command import SwarmOptions
        from flockmq.cli.apps.swarm.command import demo as run_swarm

        raise typer.Exit(run_swarm(SwarmOptions(headless, seconds, json, calm, port)))
    from flockmq.cli.apps.city.command import demo as run_city

    raise typer.Exit(
        run_city(
            headless=headless,
            seconds=seconds,
            json_output=json,
            calm=calm,
            speed=speed or 10.0,
            stages=stages,
            port=port,
        )
    )

"""The options of `flockmq release`."""

from typing import Annotated

import typer

from flockmq.cli.connection.options import ConnectionOptions, connects_to_device, run_async

app = typer.Typer(rich_markup_mode=None)


@app.command()
@connects_to_device
def release(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Id of the robot's device.")],
    connection: ConnectionOptions,
    everywhere: Annotated[
        bool,
        typer.Option(
            "--all", help="Also forget the distant lost objects, whose places you have checked."
        ),
    ] = False,
) -> None:
    """Let a blocked robot resume, or forget a lost one.

    First check the robot's path, or take the lost robot away. A blocked robot forgets the lost objects and failed
    cameras within 5 m, or within the range of its inputs up to 10 m, and says what it has kept. It still stops for
    whatever is detected. Ask any device of its site, as an operator.

    If the robot's poses have stopped, the whole fleet forgets its last pose instead, and nothing else. While that
    robot's device is up, --all still goes to the robot.
    """
    from flockmq.cli.commands.release.release import release_robot

    run_async(release_robot(connection.target(), name, is_everywhere=everywhere))

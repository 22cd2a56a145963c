"""Names and options of the commands `flockmq swarm ...`. `flockmq/cli/apps/swarm` implements `new` and `run`."""

import shlex
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from flockmq.cli.arguments import Json, first_port_option
from flockmq.cli.commands.model.publish_options import publishes
from flockmq.cli.connection.options import (
    ConnectionOptions,
    connects_to_any_device,
    run_async,
)
from flockmq_agent.contract.text.typed_values import expanded

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Create your own swarm, run it, publish its models, and stop it.",
)

Folder = Annotated[
    Path, typer.Argument(parser=expanded, metavar="FOLDER", help="The swarm folder.")
]
ConfirmWithin = Annotated[
    int, typer.Option(min=1, max=3600, help="Seconds to wait for the rovers to confirm.")
]
CONFIRM_S: Final = 12
"""Long enough for two of the resources messages that each device sends every five seconds."""


@app.command()
def new(
    folder: Folder,
    site: Annotated[
        str,
        typer.Option(
            help="Name of the site, as used in topics: 1 to 32 characters of a-z, 0-9 and -."
        ),
    ] = "swarm",
    devices: Annotated[int, typer.Option(help="Number of devices, from 1 to 32.")] = 5,
) -> None:
    """Create a folder with a working swarm.

    The folder contains an agent, a config file, a model with its test cases, a test, and the files for Docker Compose.
    Existing files are never overwritten.
    """
    from flockmq.cli.apps.swarm.template import create_swarm

    create_swarm(folder, site, devices)
    quoted = shlex.quote(str(folder))
    typer.echo(f"created {folder}; its README.md explains the files")
    typer.echo(f"to run it:  flockmq swarm run {quoted}")
    typer.echo(f"to test it: pip install pytest && pytest {quoted}")


@app.command()
def run(
    folder: Folder,
    devices: Annotated[
        int | None,
        typer.Option(
            help="Number of devices, from 1 to 32. The default is the number in the folder's docker-compose.yml, "
            "or five without that file."
        ),
    ] = None,
    port: Annotated[
        int | None,
        first_port_option(
            help="MQTT port of the first device. The default is 1901, or a free port if that is in use."
        ),
    ] = None,
) -> None:
    """Run a swarm folder on this machine until you press Ctrl-C.

    Each device and each agent runs as a separate process. Every run starts with empty state and the lowest version of
    each model. FLOCKMQ_PRETEND is set to 1, so motors are simulated and cameras play their video files. If the
    folder has a shared_simulator.py, it runs once for all rovers.

    The agents restart when a Python file changes. The devices restart when rover.toml or a file that it refers to
    changes, and they keep their state. They listen only on 127.0.0.1, and ignore the neighbours, discovery, hubs and
    bridges in rover.toml.
    """
    from flockmq.cli.apps.swarm.run import run_swarm

    raise typer.Exit(run_async(run_swarm(folder, devices, port)))


@app.command()
@connects_to_any_device
@publishes
def publish(
    folder: Folder,
    connection: ConnectionOptions,
    settings: Any,
    version: Annotated[
        str | None,
        typer.Argument(
            metavar="[VERSION]",
            help="Name of a model file without its extension, such as detect-2. "
            "For the model in [model], the number is enough. "
            "The default is the lowest version of each model that the fleet does not have yet.",
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Pack a model version from a swarm folder and publish it.

    A version is a file called NAME-VERSION.tflite or NAME-VERSION.onnx, where NAME is a model in rover.toml.
    NAME-VERSION_edgetpu.tflite is included if it exists. The model in [model] must pass the test cases in
    cases-VERSION.toml, or in cases.toml if there is no such file.

    To use options of `flockmq model pack`, put them in NAME-VERSION.toml as keys, such as mean = 0, deviation = 255 or
    size = [160, 120]. A detector uses the format, labels and size of its camera, unless that file overrides them.

    A new detector is first compared with the current version on some frames of each rover's video. It is refused if it
    never finds a class that the current version finds in most frames of a video. To get a warning instead, add
    --ignore-readers. The comparison ignores bounding boxes, and is skipped for a version that has run before. If the
    camera has no `kinds` key and the detector finds a new class in place of the missing one, flockmq assumes that the
    class has been renamed.

    The options are the same as for `flockmq model publish`. `flockmq swarm run` prints the options that connect to its
    swarm.
    """
    from flockmq.cli.commands.swarm.publish import publish_from_folder
    from flockmq.cli.output.text import print_result

    target = connection.target()
    print_result(lambda: publish_from_folder(folder, version, target, settings), as_json=json)


@app.command()
@connects_to_any_device
def stop(connection: ConnectionOptions, within: ConfirmWithin = CONFIRM_S) -> None:
    """Stop all robots until you run `flockmq swarm go`.

    This is not an emergency stop, because it depends on the network.

    It applies to every device in the site that runs a swarm folder or has a [[command]], also after a restart. A device
    that is out of reach stops once it is reached again. The command lists each robot that has not reported that its
    motors have stopped, and then fails. It also fails if it finds no robot.
    """
    from flockmq.cli.commands.swarm.stop import change_stop

    run_async(change_stop(connection.target(), within, is_stop=True))


@app.command()
@connects_to_any_device
def go(connection: ConnectionOptions, within: ConfirmWithin = CONFIRM_S) -> None:
    """Let the robots resume after `flockmq swarm stop`.

    This lifts the stops that the connected device has, and those that you have sent with the same identity. It also
    releases that device if it has found no neighbour since its start.
    """
    from flockmq.cli.commands.swarm.stop import change_stop

    run_async(change_stop(connection.target(), within, is_stop=False))

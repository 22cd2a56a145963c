"""Names and options of the commands `flockmq swarm ...`. `flockmq_agent/apps/swarm` implements `new` and `run`."""

import shlex
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from flockmq_agent.cli.arguments import Json, first_port_option
from flockmq_agent.cli.commands.model.publish_options import publishes
from flockmq_agent.cli.connection.options import (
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
    Path, typer.Argument(parser=expanded, metavar="FOLDER", help="The swarm's folder.")
]
ConfirmWithin = Annotated[
    int, typer.Option(min=1, max=3600, help="Seconds to wait for the rovers' confirmations.")
]
CONFIRM_S: Final = 12
"""Long enough for two of the resources messages that each device sends every five seconds."""


@app.command()
def new(
    folder: Folder,
    site: Annotated[
        str, typer.Option(help="Name of the site in topics: 1 to 32 of a-z, 0-9 and -.")
    ] = "swarm",
    devices: Annotated[int, typer.Option(help="Number of devices, from 1 to 32.")] = 5,
) -> None:
    """Create a folder with a working swarm.

    It has an agent, settings, a model with its cases, a test, and the files for Docker Compose. Nothing is overwritten.
    """
    from flockmq_agent.apps.swarm.template import create_swarm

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
            help="Number of devices, from 1 to 32; by default those of the folder's docker-compose.yml, or else five."
        ),
    ] = None,
    port: Annotated[
        int | None,
        first_port_option(
            help="MQTT port of the first device; by default 1901, or else a free one."
        ),
    ] = None,
) -> None:
    """Run a swarm's folder on this machine, until Ctrl-C.

    Each device and each agent is a process. Every run begins with empty state, and with the lowest version of each
    model. FLOCKMQ_PRETEND is 1, so motors are pretended, and cameras play their films.

    Agents restart when a Python file changes. Devices restart, with their state, when rover.toml changes or a file that
    it names. They listen only on 127.0.0.1, and leave out its neighbours, discovery, hubs and bridges.
    """
    from flockmq_agent.apps.swarm.run import run_swarm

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
            help="A model's file without its suffix, such as detect-2; for [model], 2 will do. "
            "By default, the lowest version of each model that the fleet lacks.",
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Pack a version from a swarm's folder, and publish it.

    A version is NAME-VERSION.tflite or NAME-VERSION.onnx, with NAME-VERSION_edgetpu.tflite if that exists. NAME is a
    model of rover.toml. That of [model] must pass cases-VERSION.toml, or else cases.toml. NAME-VERSION.toml takes the
    options of `flockmq model pack` as keys, such as mean = 0, deviation = 255 or size = [160, 120]. A detector takes
    format, labels and size from its camera, unless that file has others.

    A detector is first tried on some frames of each rover's film, beside the current version. It is refused if it never
    finds a kind that the current one finds in most frames of a film, unless it has run before or --ignore-readers is
    given. For a camera without kinds, finding a new name there counts as renaming. Boxes are not compared.

    The options are those of `flockmq model publish`. `flockmq swarm run` prints those that reach its swarm.
    """
    from flockmq_agent.cli.commands.swarm.publish import publish_from_folder
    from flockmq_agent.cli.output.text import print_result

    target = connection.target()
    print_result(lambda: publish_from_folder(folder, version, target, settings), as_json=json)


@app.command()
@connects_to_any_device
def stop(connection: ConnectionOptions, within: ConfirmWithin = CONFIRM_S) -> None:
    """Stop all rovers, until `flockmq swarm go`.

    Every device of the site that runs a swarm's folder stops its rover, also after a restart, or once it is reached
    again. The command fails if a device has not confirmed that, and names it. This is no emergency stop, since it needs
    the network.
    """
    from flockmq_agent.cli.commands.swarm.stop import change_stop

    run_async(change_stop(connection.target(), within, is_stop=True))


@app.command()
@connects_to_any_device
def go(connection: ConnectionOptions, within: ConfirmWithin = CONFIRM_S) -> None:
    """Let the rovers go on after `flockmq swarm stop`."""
    from flockmq_agent.cli.commands.swarm.stop import change_stop

    run_async(change_stop(connection.target(), within, is_stop=False))

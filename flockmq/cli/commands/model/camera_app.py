"""The options of `flockmq model detect` and `flockmq fleet calibrate`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import Json, device_file_option, path_option
from flockmq.cli.connection.options import ConnectionOptions, connects_to_any_device
from flockmq_agent.contract.text.typed_values import expanded

app = typer.Typer(rich_markup_mode=None)


@app.command()
def detect(
    photo: Annotated[
        Path, typer.Argument(parser=expanded, metavar="PHOTO", help="A JPEG or PNG file.")
    ],
    config: Annotated[Path, device_file_option(help="The device's config file.")] = Path(
        "device.toml"
    ),
    sensor: Annotated[
        str | None, typer.Option(help="Name of the camera, if there are several.")
    ] = None,
    out: Annotated[
        Path | None,
        path_option("-o", "--out", help="Image to create, with objects, zones and lines drawn."),
    ] = None,
    json: Json = False,
) -> None:
    """Show what a configured camera would detect in a photo."""
    from flockmq.cli.commands.model.detect import detect as do_detect

    do_detect(photo, config, sensor, out, as_json=json)


@app.command()
@connects_to_any_device
def calibrate(
    camera: Annotated[
        str, typer.Argument(help="DEVICE, or DEVICE/SENSOR if it has several cameras.")
    ],
    connection: ConnectionOptions,
    save: Annotated[bool, typer.Option("--save", help="Save the result without asking.")] = False,
) -> None:
    """Calibrate a camera automatically against other observers.

    Walk a wide figure of eight through its view for 30 s, on ground that another observer covers. See
    docs/features/cameras.md.
    """
    import asyncio

    from flockmq.cli.commands.fleet.calibrate import calibrate as do_calibrate

    asyncio.run(do_calibrate(connection.target(), camera, saves=save))

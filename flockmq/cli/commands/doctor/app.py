"""Name and options of `flockmq doctor`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import Json, path_option

app = typer.Typer(rich_markup_mode=None)


@app.command()
def doctor(
    config: Annotated[
        Path | None,
        path_option(help="Config file to check; by default device.toml, if there is one."),
    ] = None,
    accelerator: Annotated[
        bool,
        typer.Option(
            "--accelerator",
            help="Instead of the usual checks, open each Edge TPU and time the configured models on it.",
        ),
    ] = False,
    model: Annotated[
        Path | None,
        path_option(
            help="Time this file, which must be compiled for an Edge TPU. Implies --accelerator."
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Check this machine and device.toml, and suggest fixes."""
    from flockmq.cli.commands.doctor import checks

    if accelerator or model is not None:
        raise typer.Exit(checks.doctor_accelerator(config, model, as_json=json))
    raise typer.Exit(checks.doctor(config, as_json=json))

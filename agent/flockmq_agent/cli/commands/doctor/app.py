"""Name and options of `flockmq doctor`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq_agent.cli.arguments import Json, path_option

app = typer.Typer(rich_markup_mode=None)


@app.command()
def doctor(
    config: Annotated[
        Path | None,
        path_option(help="Configuration to check; by default device.toml, if there is one."),
    ] = None,
    accelerator: Annotated[
        bool,
        typer.Option(
            "--accelerator",
            help="Open each Edge TPU instead, and time the configured models on it.",
        ),
    ] = False,
    model: Annotated[
        Path | None,
        path_option(
            help="A file compiled for an Edge TPU, to time instead; implies --accelerator."
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Check this machine and device.toml, and suggest remedies."""
    from flockmq_agent.cli.commands.doctor import checks

    if accelerator or model is not None:
        raise typer.Exit(checks.doctor_accelerator(config, model, as_json=json))
    raise typer.Exit(checks.doctor(config, as_json=json))

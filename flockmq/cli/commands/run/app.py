"""The options of `flockmq run`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import (
    path_option,
)

app = typer.Typer(rich_markup_mode=None)


@app.command()
def run(
    config: Annotated[Path, path_option(help="Config file of the device.")] = Path("device.toml"),
) -> None:
    """Run a device: its broker, mesh links, sensor and model."""
    from flockmq.cli.commands.run.serve import run_device

    run_device(config)

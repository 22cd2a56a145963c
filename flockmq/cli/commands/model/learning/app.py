"""The options of `flockmq model teach`, `labels` and `refit`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import Json, number_option, path_option
from flockmq.cli.connection.options import (
    ConnectionOptions,
    connects_to_any_device,
    connects_to_device,
    run_async,
)

app = typer.Typer(rich_markup_mode=None)


@app.command()
@connects_to_device
def teach(
    label: Annotated[str, typer.Argument(metavar="NAME", help="Label of the last readings.")],
    connection: ConnectionOptions,
    seconds: Annotated[
        float, number_option(min=0.1, max=60, help="How many seconds of readings to label.")
    ] = 5.0,
    json: Json = False,
) -> None:
    """Label a device's last readings, so that it learns from them."""
    from flockmq.cli.commands.model.learning.teach import teach as do_teach

    run_async(do_teach(connection.target(), label, seconds, as_json=json))


@app.command()
@connects_to_device
def labels(
    connection: ConnectionOptions,
    forget: Annotated[
        str | None, typer.Option(metavar="NAME", help="Delete the device's examples of this label.")
    ] = None,
    json: Json = False,
) -> None:
    """Show which labels a device knows, and who taught them."""
    from flockmq.cli.commands.model.learning.teach import forget as do_forget
    from flockmq.cli.commands.model.learning.teach import labels as do_labels

    target = connection.target()
    if forget is None:
        run_async(do_labels(target, as_json=json))
    else:
        run_async(do_forget(target, forget, as_json=json))


@app.command()
@connects_to_any_device
def refit(
    package: Annotated[
        str, typer.Argument(metavar="PACKAGE", help="Folder of the version that the devices run.")
    ],
    connection: ConnectionOptions,
    version: Annotated[str, typer.Option(help="Name of the new version, up to 32 characters.")],
    examples: Annotated[
        Path | None,
        path_option(
            help="Folder with a subfolder of examples for each class, as for `pack`. No device then takes part."
        ),
    ] = None,
    out: Annotated[
        Path | None,
        path_option("-o", "--out", help="Folder to create; by default NAME-VERSION."),
    ] = None,
    within: Annotated[
        float, number_option(min=0.1, max=86_400, help="Seconds that a device may take for a step.")
    ] = 600,
    json: Json = False,
) -> None:
    """Improve a classifier with examples from devices or a folder.

    Each device fits the last layer on its teacher's answers and taught labels, and no example leaves it. The package is
    written only if most devices improve on examples that they have held back. It is not published.

    In a fleet with certificates, this requires an operator's --identity, except with --examples.
    """
    from flockmq.cli.commands.model.learning.refit import refit as run
    from flockmq.cli.output.text import print_result

    source = examples or connection.target()
    print_result(lambda: run(package, version, out, source, within), as_json=json)

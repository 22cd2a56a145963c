"""The options that several commands of `flockmq model` share."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq_agent.cli.arguments import (
    number_option,
    path_option,
)

__all__ = [
    "Bases",
    "Days",
    "DetectorFormat",
    "Examples",
    "FeaturesOutput",
    "ImageSizeOption",
    "Labels",
    "LegacyWaitOption",
    "Name",
    "PackageName",
    "Wait",
    "Within",
]

Name = Annotated[str, typer.Argument(help="Name of the model.")]
PackageName = Annotated[
    str,
    typer.Argument(
        metavar="PACKAGE",
        help="Folder created by `flockmq model pack`, or a model that ships with flockmq: forecaster-1.",
    ),
]
Days = Annotated[
    float,
    number_option(
        min=0.001,
        max=400,
        help="Days for which devices accept the version. Those that have it keep running it.",
    ),
]
Wait = Annotated[
    int,
    typer.Option(
        min=0, max=10_000, metavar="DEVICES", help="Wait until this many devices run the version."
    ),
]
LegacyWaitOption = Annotated[int, typer.Option("--wait", min=0, max=10_000, hidden=True)]
"""Hidden alias of --wait-for, its name in release 0.3.0. Users mistook that name for a number of seconds."""
Within = Annotated[float, number_option(min=0.1, max=604_800, help="Seconds to wait at most.")]
DetectorFormat = Annotated[
    str, typer.Option(help="Output format of a detection model: ssd, yolo, yolox, detr, ...")
]
Labels = Annotated[
    Path | None, path_option(help="File with the model's class names, for --format.")
]
ImageSizeOption = Annotated[
    tuple[int, int] | None,
    typer.Option(help="Width and height of input images, if the model file does not fix them."),
]
Bases = Annotated[
    list[str] | None,
    typer.Option(metavar="PACKAGE", help="Earlier version to create deltas from; may be repeated."),
]
Examples = Annotated[
    Path | None,
    path_option(
        help="Folder with a subfolder of example inputs for each label: .npy, .npz, .csv, .jpg, .png."
    ),
]
FeaturesOutput = Annotated[
    str,
    typer.Option(
        help="For --examples: the output with the embedding, if the model has several outputs."
    ),
]

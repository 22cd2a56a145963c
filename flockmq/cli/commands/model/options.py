"""The options that several commands of `flockmq model` share."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import (
    number_option,
    path_option,
)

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
        help="Number of days for which devices accept the version. "
        "Devices that already have it keep running it afterwards.",
    ),
]
Wait = Annotated[
    int,
    typer.Option(
        min=0, max=10_000, metavar="DEVICES", help="Wait until this many devices run the version."
    ),
]
Within = Annotated[
    float, number_option(min=0.1, max=604_800, help="Maximum number of seconds to wait.")
]
DetectorFormat = Annotated[
    str, typer.Option(help="Output format of a detection model: ssd, yolo, yolox, detr, ...")
]
Labels = Annotated[
    Path | None,
    path_option(help="File with the class names of a classifier, or of a detector with --format."),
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


Length = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=4 * 1024 * 1024,
        help="Number of samples or steps in one input, if the model file does not fix it.",
    ),
]
States = Annotated[
    list[str] | None,
    typer.Option(
        metavar="OUTPUT=INPUT",
        help="Feed this output back into that input, beginning with zeros; may be repeated. "
        "`keep` keeps the state inside a TFLite LSTM that was trained as stateful.",
    ),
]
Constants = Annotated[
    list[str] | None,
    typer.Option(
        metavar="INPUT=VALUE",
        help="Give an input a fixed value, such as a sample rate; may be repeated.",
    ),
]
Ranges = Annotated[
    list[str] | None,
    typer.Option(
        metavar="OUTPUT=MIN:MAX",
        help="Clip an output to this range; may be repeated. For one range per element of its last dimension, "
        "separate them with commas, as in command=-0.4:0.8,-2:2. Without this option, a version keeps the ranges "
        "of the one that it replaces; `none` removes them.",
    ),
]
Mean = Annotated[
    str,
    typer.Option(
        metavar="NUMBER[,G,B]",
        help="Mean for normalising images. The model gets (pixel - mean) / deviation, where pixels range from 0 to "
        "255. If you set neither option, only a uint8 input accepts images, and they are not scaled.",
    ),
]
Deviation = Annotated[
    str,
    typer.Option(
        metavar="NUMBER[,G,B]",
        help="Standard deviation for normalising images; see --mean. If you set only --mean, it is 1.",
    ),
]
Channels = Annotated[
    str,
    typer.Option(
        metavar="rgb|bgr",
        help="Order of the colour channels that the model expects. The default is rgb, or the order that --format "
        "implies. Per-channel values of --mean and --deviation follow this order.",
    ),
]
IgnoreReaders = Annotated[
    bool,
    typer.Option(
        "--ignore-readers",
        help="Accept the version even if it removes or renumbers an output or class that is in use by a rule, "
        "a robot command or a model input. Also accept it if it drops an input that comes from the map, "
        "or drops any input of a model that controls a robot command.",
    ),
]

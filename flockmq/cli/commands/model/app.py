"""Names and options of the commands `flockmq model ...`."""

import sys
from pathlib import Path
from typing import Annotated, Any

import typer

from flockmq.cli.arguments import (
    LOOPBACK,
    IdentityFolder,
    Json,
    PasswordFile,
    Port,
    UserName,
    device_file_option,
    number_option,
    path_option,
)
from flockmq.cli.commands.model.options import (
    Bases,
    Channels,
    Constants,
    Days,
    DetectorFormat,
    Deviation,
    Examples,
    FeaturesOutput,
    IgnoreReaders,
    ImageSizeOption,
    Labels,
    Length,
    Mean,
    Name,
    PackageName,
    Ranges,
    States,
    Wait,
    Within,
)
from flockmq.cli.commands.model.publish_options import (
    CANARY_SHARE,
    ERROR_FACTOR,
    ERROR_SHARE,
    HEALTH_WINDOW,
    LATENCY_FACTOR,
    publishes,
)
from flockmq.cli.connection.options import (
    ConnectionOptions,
    connects_to_any_device,
    connects_to_device,
    run_async,
)
from flockmq_agent.contract.text.typed_values import expanded

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Publish models to a fleet, and inspect their state.",
)

LOW = number_option(
    min=-1e30,
    max=1e30,
    help="Minimum value of the random input that devices use to test the model.",
)
HIGH = number_option(min=-1e30, max=1e30, help="Maximum value of that random input.")
TOLERANCE = number_option(
    min=0,
    max=1e30,
    help="Allowed difference between the outputs of the version's files. "
    "The default allows for differences between runtimes.",
)


@app.command()
def pack(
    files: Annotated[
        list[Path],
        typer.Argument(parser=expanded, metavar="FILE...", help="Model files: .tflite, .onnx"),
    ],
    name: Annotated[
        str, typer.Option(help="Name of the model: 1 to 32 characters of a-z, 0-9 and -.")
    ],
    version: Annotated[str, typer.Option(help="Name of this version, up to 32 characters.")],
    task: Annotated[str, typer.Option(help="Purpose of the model, up to 64 characters.")],
    out: Annotated[
        Path | None,
        path_option("-o", "--out", help="Folder to create; by default NAME-VERSION."),
    ] = None,
    low: Annotated[float, LOW] = 0.0,
    high: Annotated[float, HIGH] = 1.0,
    seed: Annotated[int, typer.Option(min=0, help="Random seed for the sample input.")] = 1,
    tolerance: Annotated[float | None, TOLERANCE] = None,
    canary_share: Annotated[float, CANARY_SHARE] = 0.0,
    health_window: Annotated[float, HEALTH_WINDOW] = 0.0,
    error_share: Annotated[float, ERROR_SHARE] = 0.0,
    latency_factor: Annotated[float, LATENCY_FACTOR] = 3.0,
    error_factor: Annotated[float, ERROR_FACTOR] = 1.1,
    base: Bases = None,
    cut: Annotated[
        list[str] | None,
        typer.Option(
            metavar="TENSOR",
            help="Cut the model at this tensor into stages for several devices; may be repeated.",
        ),
    ] = None,
    stage: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME[:NEED]",
            help="Name of each stage, and what it needs: sensor, edgetpu, gpu, memory=200.",
        ),
    ] = None,
    format: DetectorFormat = "",  # noqa: A002 - typer names the option after the parameter
    labels: Labels = None,
    softmax: Annotated[
        bool,
        typer.Option(
            "--softmax",
            help="Convert a classifier's logits to probabilities, which PyTorch exports usually need. "
            "A single score gets a sigmoid instead.",
        ),
    ] = False,
    size: ImageSizeOption = None,
    mean: Mean = "",
    deviation: Deviation = "",
    channels: Channels = "",
    length: Length = None,
    state: States = None,
    constant: Constants = None,
    range: Ranges = None,  # noqa: A002 - typer names the option after the parameter
    examples: Examples = None,
    features: FeaturesOutput = "",
    cases: Annotated[
        Path | None,
        path_option(
            help="TOML file with test cases: inputs, and the ranges in which their outputs must lie."
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Create a package from model files.

    The package contains the files, their digests and tensor shapes, and a sample. The sample is a random input and its
    expected output, and is used to compare the files. Each device runs the sample before it uses the version.
    """
    from flockmq.cli.commands.model import pack as model
    from flockmq.cli.commands.model.model_options import (
        parse_model_options,
    )
    from flockmq.cli.commands.model.packing_options import DetectorOptions, ExampleOptions
    from flockmq.cli.output.text import print_result
    from flockmq.models.packing.builder import VersionDescription
    from flockmq.models.packing.case_file import read_cases
    from flockmq_agent.models.manifest import RolloutPolicy

    rollout = RolloutPolicy(
        canary_share=canary_share,
        health_window_s=health_window,
        error_share_max=error_share,
        latency_factor_max=latency_factor,
        error_factor_max=error_factor,
    )
    own_cases = () if cases is None else read_cases(cases)
    model_options = parse_model_options(state or (), constant or (), mean, deviation, channels)
    description = VersionDescription(
        name, version, task, rollout, low, high, seed, tolerance, own_cases, model_options
    )
    folder = out or Path(f"{name}-{version}")
    detector_options = DetectorOptions(format, labels, size)
    lists = base or (), cut or (), stage or ()
    example_options = ExampleOptions(examples, features)

    def run() -> object:
        return model.pack(
            files,
            description,
            folder,
            *lists,
            detector_options,
            example_options,
            length,
            softmax=softmax,
            ranges=range or (),
        )

    print_result(run, as_json=json)


@app.command("try")
def try_recording(
    package: Annotated[
        str,
        typer.Argument(
            metavar="[PACKAGE]",
            help="Folder created by `flockmq model pack`, or a version in the swarm folder, such as drive-2. "
            "Omit it to export inputs for training.",
        ),
    ],
    recording: Annotated[
        list[Path] | None,
        typer.Argument(
            parser=expanded,
            metavar="RECORDING...",
            help="Files created by `flockmq messages record`. They are replayed one after the other.",
        ),
    ] = None,
    config: Annotated[
        Path,
        device_file_option(help="Config file of the recorded device, or its swarm folder."),
    ] = Path("device.toml"),
    against: Annotated[
        str | None,
        typer.Option(
            metavar="PACKAGE", help="A second version to compare with. Shows where the two differ."
        ),
    ] = None,
    tolerance: Annotated[
        float | None,
        number_option(
            min=0,
            max=1e30,
            help="With --against, ignore differences up to this value. "
            "The default is the tolerance that the versions were packed with.",
        ),
    ] = None,
    out: Annotated[
        Path | None,
        path_option(
            "-o",
            "--out",
            help="File to create. If its name ends in .npz, it contains the NumPy arrays inputs/NAME, rows/NAME, "
            "labels/NAME and time_ms, with a row for each complete run. A package adds outputs/NAME, and --against "
            "adds against/NAME. Any other file contains one line of JSON for each run.",
        ),
    ] = None,
    label: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME=PATH",
            help="Read a label from a path, as in steering=sensor/r1/stick/steering; may be repeated. The labels are "
            "added to --out, and an output of the same name is scored against them. Exports and scores leave out the "
            "runs in which a label is missing, null or too old, or has stopped arriving at its usual rate.",
        ),
    ] = None,
    size: Annotated[
        tuple[int, int] | None,
        typer.Option(min=1, max=4096, help="Width and height of exported images."),
    ] = None,
    mean: Mean = "",
    deviation: Deviation = "",
    json: Json = False,
) -> None:
    """Run a model version on recordings, without a fleet.

    Each recording is replayed through the state, inputs and model of one device, as fast as this machine allows.
    A run is one inference. With --label, each matching output is scored by its mean absolute error. For comparison,
    the command also prints the error of always predicting the labels' mean.

    Without PACKAGE, --out exports the inputs and labels for training. Images get the size, layout, channel order and
    scaling of the version that ran during the first recording. If none ran, or with --size, --mean or --deviation, they
    are RGB, with the shape (height, width, 3). In a .npz file, unscaled images are uint8. Writing that file temporarily
    needs twice its size in disk space.

    The robot follows its recorded path, whatever the model outputs. Outputs are shown before a command's min and max
    are applied. Features written in Python are not supported. Sliding windows start empty in each recording.
    """
    from flockmq.cli.commands.model.export_inputs import export_inputs
    from flockmq.cli.commands.model.model_options import (
        parse_model_options,
    )
    from flockmq.cli.commands.model.recorded_picture import PictureForm
    from flockmq.cli.commands.model.trial_settings import TrialSettings
    from flockmq.cli.commands.model.try_recording import try_recording as run
    from flockmq.cli.output.text import print_result

    labels, paths = label or [], recording or []
    form = PictureForm(size, parse_model_options((), (), mean, deviation).pixels)
    usage = "specify a package and recordings; to export inputs, specify only recordings and --out"
    is_export = out is not None and against is None and tolerance is None
    if not paths and not is_export:
        raise typer.BadParameter(usage)
    settings = TrialSettings(config)
    if not paths or settings.names_a_recording(package):
        if out is None or not is_export:
            raise typer.BadParameter(usage)
        paths = [expanded(package), *paths]

        def export() -> object:
            return export_inputs(paths, settings, labels, form, out)

        print_result(export, as_json=json)
        return
    if form.is_given:
        raise typer.BadParameter(
            "a package has its own --size, --mean and --deviation; remove them"
        )
    packages = [package] if against is None else [package, against]
    print_result(lambda: run(packages, paths, settings, labels, tolerance, out), as_json=json)


@app.command()
@connects_to_any_device
@publishes
def publish(
    package: PackageName,
    connection: ConnectionOptions,
    settings: Any,
    json: Json = False,
) -> None:
    """Publish a version to the fleet.

    With --identity, the version is signed by that operator. Rollout options override those in the package. To resume an
    interrupted upload, run the command again.

    Devices follow the publication with the highest counter, whatever the version is called. If two operators publish at
    the same time, all devices settle on one of the two versions. Use --after to prevent that race.
    """
    from flockmq.cli.commands.model import publish as model_publish
    from flockmq.cli.output.text import print_result

    target = connection.target()
    print_result(lambda: model_publish.publish(package, target, settings), as_json=json)


@app.command()
@connects_to_any_device
def status(
    connection: ConnectionOptions,
    name: Annotated[str | None, typer.Argument(help="Show only this model.")] = None,
    wait_for: Wait = 0,
    within: Within = 300,
    json: Json = False,
) -> None:
    """Show which version each device runs, and which it rejected."""
    from flockmq.cli.commands.model import show as model_show

    model_show.status(connection.target(), name, wait_for, within, as_json=json)


@app.command()
@connects_to_any_device
def rollback(
    name: Name,
    connection: ConnectionOptions,
    to: Annotated[
        str | None,
        typer.Option(help="Version to go back to; by default the last older one that ran."),
    ] = None,
    days: Days = 365,
    ignore_readers: IgnoreReaders = False,
    wait_for: Wait = 0,
    within: Within = 300,
    json: Json = False,
) -> None:
    """Publish an earlier version again.

    Requires the --identity of the operator who published it. All devices switch at once, without canaries or a health
    window, unless that version has never run. The command fails if the connected device refuses the version.
    """
    from flockmq.cli.commands.model import publish as model_publish
    from flockmq.cli.output.text import print_result

    target = connection.target()
    print_result(
        lambda: model_publish.rollback(
            name, to, target, days, ignores_readers=ignore_readers, devices=wait_for, wait_s=within
        ),
        as_json=json,
    )


@app.command()
@connects_to_any_device
def history(
    connection: ConnectionOptions,
    name: Annotated[str | None, typer.Argument(help="Show only this model.")] = None,
    json: Json = False,
) -> None:
    """Show who published which version, and when."""
    from flockmq.cli.commands.model.history import history as model_history

    model_history(connection.target(), name, as_json=json)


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


@app.command("list")
@connects_to_any_device
def list_models(
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """List the published versions, and who signed them."""
    from flockmq.cli.commands.model import show as model_show

    model_show.list_models(connection.target(), as_json=json)


@app.command()
def verify(
    context: typer.Context,
    package: PackageName,
    host: Annotated[
        str | None,
        typer.Option(
            envvar="FLOCKMQ_HOST",
            help="Also check the version published in the fleet of this device.",
        ),
    ] = None,
    port: Port = None,
    identity: IdentityFolder = None,
    user: UserName = None,
    password_file: PasswordFile = None,
    json: Json = False,
) -> None:
    """Check a package, and whether the fleet has this version.

    Checks digests, shapes and test cases. With --host or --port, it also checks the published version and its
    signature.
    """
    from flockmq.cli.commands.model import pack as model
    from flockmq.cli.connection.connect import target_of
    from flockmq.cli.output.text import print_result

    def is_typed(
        *options: str,
    ) -> bool:  # given on the command line, not by environment or flockmq.toml
        sources = map(context.get_parameter_source, options)
        return any(source is not None and source.name == "COMMANDLINE" for source in sources)

    target = None
    if is_typed("host", "port"):
        target = target_of(host or LOOPBACK, port, identity, user, password_file)
    elif is_typed("identity", "user", "password_file"):
        sys.stderr.write("flockmq: only the package is checked; add --host to check the fleet\n")
    print_result(lambda: model.verify(package, target), as_json=json)


@app.command()
def cuts(
    file: Annotated[
        Path, typer.Argument(parser=expanded, metavar="FILE", help="Model file: .tflite, .onnx")
    ],
    json: Json = False,
) -> None:
    """List where a model can be cut into stages for several devices."""
    from flockmq.cli.commands.model.cuts import print_cuts

    print_cuts(file, as_json=json)


@app.command()
def key(
    identity: Annotated[
        Path,
        path_option(
            "--identity", envvar="FLOCKMQ_IDENTITY", help="Identity folder of an operator."
        ),
    ],
    rotate: Annotated[
        bool, typer.Option("--rotate", help="Create a new key and sign with it from now on.")
    ] = False,
    json: Json = False,
) -> None:
    """Show or rotate the key that signs models and settings.

    The first key is created when it is needed. After --rotate, publish any setting or version in each site. Doing so
    also signs your current settings and versions again. From then on, devices refuse the old key.
    """
    from flockmq.cli.commands.model import pack as model
    from flockmq.cli.output.text import print_result

    print_result(lambda: model.key(identity, rotate=rotate), as_json=json)

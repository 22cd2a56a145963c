"""Names and options of the commands `flockmq messages ...`."""

from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import device_file_option, number_option
from flockmq.cli.connection.message_options import Count, Filters, checked_filters
from flockmq.cli.connection.options import (
    ConnectionOptions,
    connects_to_device,
    run_async,
)
from flockmq_agent.contract.text.typed_values import expanded

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Record messages, replay them, and test sensor mappings on them.",
)

RecordingFile = Annotated[
    Path, typer.Argument(parser=expanded, metavar="FILE", help="The recording.")
]


@app.command()
@connects_to_device
def record(
    file: RecordingFile,
    connection: ConnectionOptions,
    topic_filter: Filters = None,
    count: Count = None,
    seconds: Annotated[
        float | None, number_option(min=0, help="How long to record; by default until Ctrl-C.")
    ] = None,
    pictures: Annotated[
        bool,
        typer.Option(
            "--pictures",
            help="Also save the camera frames that the device's model receives, at three bytes per pixel. "
            "Only operators and programs on the device may record them.",
        ),
    ] = False,
    size: Annotated[
        tuple[int, int] | None,
        typer.Option(
            min=1,
            max=4096,
            help="Width and height of the frames while no model version is running.",
        ),
    ] = None,
    jpeg: Annotated[
        bool,
        typer.Option(
            "--jpeg",
            help="Send and save the frames as JPEG, for a slow link such as Wi-Fi. This loses some detail.",
        ),
    ] = False,
) -> None:
    """Save messages with their timing, for `replay` and `model try`.

    The recorder warns about each gap, and reconnects if the connection breaks. Before it exits, it fetches any
    messages that are still queued for it on the device. Press Ctrl-C a second time to skip that.
    A recording with gaps is kept, and the exit status is 1.
    """
    from flockmq.cli.commands.messages.record import record as do_record
    from flockmq_agent.contract.recording import PIXELS_MAX, PictureRequest

    if size and not pictures:
        raise typer.BadParameter("--size sets the size of recorded frames; add --pictures")
    if jpeg and not pictures:
        raise typer.BadParameter("--jpeg sets the format of recorded frames; add --pictures")
    if size and size[0] * size[1] > PIXELS_MAX:
        raise typer.BadParameter(f"--size is limited to {PIXELS_MAX:,} pixels; try 640 480")
    request = PictureRequest(size, jpeg) if pictures else None
    topic_filters = checked_filters(topic_filter)
    if not run_async(do_record(connection.target(), file, topic_filters, count, seconds, request)):
        raise typer.Exit(1)


@app.command()
@connects_to_device
def replay(
    file: RecordingFile,
    connection: ConnectionOptions,
    speed: Annotated[
        float, number_option(min=0.001, help="Playback speed; 2 is twice as fast as recorded.")
    ] = 1.0,
    prefix: Annotated[
        str | None,
        typer.Option(help="Prefix for all topics: lab turns home/lamp into lab/home/lamp."),
    ] = None,
    live: Annotated[
        bool,
        typer.Option(
            "--live",
            help="Publish everything on its original topic, for a test device. Robots act on these messages.",
        ),
    ] = False,
) -> None:
    """Publish recorded messages again, with their original timing.

    A fleet with robots accepts a replay only with --prefix or --live. Elsewhere, results, commands, poses and floor
    reports are skipped without one of these.
    The exit status is 1 if the device refused any message, for example on a topic that only devices may publish to.
    """
    from flockmq.cli.commands.messages.replay import replay as do_replay

    if not run_async(do_replay(connection.target(), file, speed, prefix, is_live=live)):
        raise typer.Exit(1)


@app.command("map", context_settings={"ignore_unknown_options": True})  # such as -500
def map_messages(
    messages: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[TOPIC PAYLOAD]...",
            help="Sample messages; by default, lines of `mosquitto_sub -v` on standard input.",
        ),
    ] = None,
    config: Annotated[Path, device_file_option(help="Configuration of the device.")] = Path(
        "device.toml"
    ),
) -> None:
    """Show how a sensor's jq expression maps sample messages.

    Nothing is published. The exit status is 1 if anything was refused.
    """
    from flockmq.cli.commands.messages.mappings import try_mappings

    if not try_mappings(config, messages or []):
        raise typer.Exit(1)

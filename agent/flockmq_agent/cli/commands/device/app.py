"""Names and options of the commands that run devices, or connect to one."""
# ruff: noqa: FBT002, PLC0415 - typer makes flags of boolean parameters; each command imports what it needs when called

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from flockmq_agent.cli.arguments import (
    LOOPBACK,
    Json,
    host_of,
    number_option,
    path_option,
)
from flockmq_agent.cli.connection.options import (
    ConnectionOptions,
    connects_to_any_device,
    connects_to_device,
    run_async,
)
from flockmq_agent.contract.text.typed_values import expanded

__all__ = ["device_app"]

device_app = typer.Typer(rich_markup_mode=None)


class DemoName(StrEnum):
    """The demonstrations."""

    CITY = "city"
    HALL = "hall"


@device_app.command()
def demo(
    name: Annotated[
        DemoName,
        typer.Argument(
            metavar="[NAME]",
            help="hall: robots slow down for people whom other devices see. city: road junctions forecast traffic.",
        ),
    ] = DemoName.CITY,
    headless: Annotated[
        bool,
        typer.Option(
            "--headless", help="Run as a check that ends by itself, without the live table."
        ),
    ] = False,
    seconds: Annotated[
        float | None,
        number_option(
            min=1,
            help="How long the city runs; by default until Ctrl-C, or 30 s with --headless. In the hall, the time "
            "before the first fault.",
        ),
    ] = None,
    json: Annotated[
        bool, typer.Option("--json", help="Print the results as one JSON object on the last line.")
    ] = False,
    calm: Annotated[bool, typer.Option("--calm", help="Do not inject faults.")] = False,
    speed: Annotated[
        float | None,
        number_option(
            min=0.1, max=100, help="Seconds of the city's traffic per second; by default 10."
        ),
    ] = None,
    stages: Annotated[
        bool,
        typer.Option(
            "--stages", help="Let three devices of the city share one model, a stage on each."
        ),
    ] = False,
    seed: Annotated[
        int | None,
        typer.Option(
            min=0, max=2**32, help="Random seed of the hall's people and sensors; by default 1."
        ),
    ] = None,
    port: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=65_000,
            help="Port of the first device; by default 18831, or the next free one.",
        ),
    ] = None,
) -> None:
    """Run five devices on this machine as a demonstration."""
    if name is DemoName.HALL:
        if stages or speed is not None:
            raise typer.BadParameter("--speed and --stages belong to `flockmq demo city`")
        from flockmq_agent.apps.hall.command import HallOptions
        from flockmq_agent.apps.hall.command import demo as run_hall

        seed = 1 if seed is None else seed
        raise typer.Exit(run_hall(HallOptions(headless, seconds, json, calm, seed, port)))
    if seed is not None:
        raise typer.BadParameter("--seed belongs to `flockmq demo hall`")
    from flockmq_agent.apps.demo.command import demo as run_city

    raise typer.Exit(
        run_city(
            headless=headless,
            seconds=seconds,
            json_output=json,
            calm=calm,
            speed=speed or 10.0,
            stages=stages,
            port=port,
        )
    )


@device_app.command()
def run(
    config: Annotated[Path, path_option(help="Configuration of the device.")] = Path("device.toml"),
) -> None:
    """Run a device: its broker, mesh links, sensor and model."""
    from flockmq_agent.cli.commands.device.serve import run_device

    run_device(config)


@device_app.command()
@connects_to_any_device
def calibrate(
    camera: Annotated[
        str, typer.Argument(help="DEVICE, or DEVICE/SENSOR if it has several cameras.")
    ],
    connection: ConnectionOptions,
    save: Annotated[bool, typer.Option("--save", help="Save the result without asking.")] = False,
) -> None:
    """Let a camera calibrate itself from the other observers.

    Walk a wide figure of eight through its view for 30 s, on ground that another observer covers. See
    docs/calibration.md.
    """
    import asyncio

    from flockmq_agent.cli.commands.device.calibrate import calibrate as do_calibrate

    asyncio.run(do_calibrate(connection.target(), camera, saves=save))


@device_app.command()
def detect(
    photo: Annotated[
        Path, typer.Argument(parser=expanded, metavar="PHOTO", help="A JPEG or PNG file.")
    ],
    config: Annotated[Path, path_option(help="Configuration of the device.")] = Path("device.toml"),
    sensor: Annotated[
        str | None, typer.Option(help="Name of the camera, if there are several.")
    ] = None,
    out: Annotated[
        Path | None,
        path_option("-o", "--out", help="Image to create, with objects, zones and lines drawn."),
    ] = None,
    json: Json = False,
) -> None:
    """Show the objects that a camera's settings detect in a photo."""
    from flockmq_agent.cli.commands.device.detect import detect as do_detect

    do_detect(photo, config, sensor, out, as_json=json)


@device_app.command()
def broker(
    port: Annotated[
        int, typer.Option("--port", "-p", min=0, max=65_535, help="Port; 0 picks a free one.")
    ] = 1883,
    host: Annotated[str, typer.Option(help="Loopback address to listen on.")] = LOOPBACK,
    name: Annotated[str, typer.Option(help="Id of this broker in the mesh.")] = "broker",
    state: Annotated[
        Path | None,
        path_option(help="State directory; without one, nothing survives a restart."),
    ] = None,
    neighbour: Annotated[
        list[str] | None,
        typer.Option(help="Broker to link to, as name=host:port; may be repeated."),
    ] = None,
) -> None:
    """Run only a broker and its links, unencrypted, on loopback."""
    from flockmq_agent.cli.commands.device.broker_options import check_broker, parse_neighbours
    from flockmq_agent.cli.commands.device.serve import run_broker

    host = host_of("--host", host, port)
    check_broker(name, host)
    run_broker(name, host, port, state, parse_neighbours(name, neighbour or []))


@device_app.command()
def enroll(
    code: Annotated[
        list[str],
        typer.Argument(metavar="CODE", help="The code that `flockmq fleet invite` shows."),
    ],
    at: Annotated[
        str, typer.Option(help="HOST or HOST:PORT of the machine that runs `flockmq fleet invite`.")
    ],
    identity: Annotated[Path, path_option(help="Identity folder to create.")] = Path("identity"),
    config: Annotated[Path, path_option(help="Configuration to create, unless it exists.")] = Path(
        "device.toml"
    ),
) -> None:
    """Join a fleet with a code from `flockmq fleet invite`."""
    from flockmq_agent.cli.commands.device.enroll import enroll as do_enroll

    do_enroll(" ".join(code), at, identity, config)


@device_app.command()
@connects_to_device
def status(
    connection: ConnectionOptions,
    json: Json = False,
    check: Annotated[
        bool,
        typer.Option("--check", help="Only list problems; the exit status is 1 if there are any."),
    ] = False,
    watch: Annotated[
        bool, typer.Option("--watch", help="Show devices, links, topics and latencies live.")
    ] = False,
    world: Annotated[
        bool, typer.Option("--world", help="Show all known readings, results and objects.")
    ] = False,
    sites: Annotated[bool, typer.Option("--sites", help="Show all sites on the backbone.")] = False,
) -> None:
    """List the fleet's problems, with causes and remedies.

    Also shows a device's links, sensors and models.
    """
    if check + watch + world + sites > 1:
        raise typer.BadParameter("use only one of --check, --watch, --world and --sites")
    target = connection.target()
    if watch:
        from flockmq_agent.cli.commands.top.watch import top as do_top

        raise typer.Exit(run_async(do_top(target, as_json=json)))
    if world:
        from flockmq_agent.cli.commands.status.world import world as do_world

        run_async(do_world(target, as_json=json))
        return
    if sites:
        from flockmq_agent.cli.commands.status.sites import sites as do_sites

        run_async(do_sites(target, as_json=json))
        return
    from flockmq_agent.cli.commands.status.report import status as do_status

    raise typer.Exit(run_async(do_status(target, as_json=json, only_check=check)))


@device_app.command()
@connects_to_device
def world(
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Show the devices, obstacles, counts and tasks a device knows."""
    from flockmq_agent.cli.commands.status.world import world as do_world

    run_async(do_world(connection.target(), as_json=json))


@device_app.command()
@connects_to_device
def sites(
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Show all sites that are joined to this device's site."""
    from flockmq_agent.cli.commands.status.sites import sites as do_sites

    run_async(do_sites(connection.target(), as_json=json))


@device_app.command()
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
    from flockmq_agent.cli.commands.device.labels import teach as do_teach

    run_async(do_teach(connection.target(), label, seconds, as_json=json))


@device_app.command()
@connects_to_device
def labels(
    connection: ConnectionOptions,
    forget: Annotated[
        str | None, typer.Option(metavar="NAME", help="Delete the device's examples of this label.")
    ] = None,
    json: Json = False,
) -> None:
    """Show which labels a device knows, and who taught them."""
    from flockmq_agent.cli.commands.device.labels import forget as do_forget
    from flockmq_agent.cli.commands.device.labels import labels as do_labels

    target = connection.target()
    if forget is None:
        run_async(do_labels(target, as_json=json))
    else:
        run_async(do_forget(target, forget, as_json=json))


@device_app.command()
@connects_to_device
def top(
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Show devices, links, busiest topics and latencies live."""
    from flockmq_agent.cli.commands.top.watch import top as show_top

    raise typer.Exit(run_async(show_top(connection.target(), as_json=json)))


@device_app.command()
@connects_to_device
def stops(
    name: Annotated[str, typer.Argument(metavar="NAME", help="Id of the device with the command.")],
    connection: ConnectionOptions,
    at: Annotated[
        str | None,
        typer.Option(
            help='A minute of local time: 14:02 or "2026-03-01 14:02". Default: the newest stops.'
        ),
    ] = None,
    json: Json = False,
) -> None:
    """Show why a robot has stopped or fallen back.

    The robot needs [history]. Ask any device of its site.
    """
    from flockmq_agent.cli.commands.device.stops import print_stops

    run_async(print_stops(connection.target(), name, at, as_json=json))


@device_app.command()
@connects_to_device
def remove(
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="Id of the device that will not return.")
    ],
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Forget a device that will not return.

    Deletes its retained values from the fleet; a device that is still running publishes them again.
    If the fleet has identities, also use `flockmq fleet revoke`.
    """
    from flockmq_agent.cli.commands.device.remove import remove as do_remove

    run_async(do_remove(connection.target(), name, as_json=json))

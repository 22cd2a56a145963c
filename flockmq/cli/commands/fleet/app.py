"""Names and options of the commands `flockmq fleet ...`."""

from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import typer

from flockmq.cli.arguments import (
    Json,
    RoleName,
    host_of,
    is_omitted,
    number_option,
    path_option,
)
from flockmq.cli.connection.options import (
    ConnectionOptions,
    connects_to_any_device,
    connects_to_device,
    run_async,
)
from flockmq.cli.output.text import print_line
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.typed_values import expanded
from flockmq_agent.core.config.addresses import AddressError, parse_address
from flockmq_agent.core.config.paths import path_exists
from flockmq_broker.api.security import LIFE_DAYS

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Manage the fleet's members and their certificates.",
)


def checked_via(text: str) -> str:
    """Validate and return the value of --via, so that `ConfigError` is raised before a command changes anything."""
    try:
        parse_address(text)
    except AddressError as error:
        raise ConfigError(
            f"--via is not HOST or HOST:PORT: {error}; for example, write 192.0.2.7:8883"
        ) from None
    return text


def authority_folder(path: Path | str) -> Path:
    """Return the folder of an authority, or raise `ConfigError` if this user may not read it."""
    folder = expanded(path)
    path_exists(folder / "ca.key")
    return folder


Days = Annotated[
    float,
    number_option(
        min=0.01,
        max=LIFE_DAYS,
        help="Validity of each certificate in days. Apple's browsers accept up to 825.",
    ),
]
Directory = Annotated[
    Path,
    typer.Option(
        parser=authority_folder, metavar="PATH", help="Folder of the certificate authority."
    ),
]
Via = Annotated[
    str | None,
    typer.Option(
        parser=checked_via,
        metavar="HOST[:PORT]",
        help="Address of any running device, which passes the change on to the fleet.",
    ),
]
ToBackbone = Annotated[
    bool,
    typer.Option(
        "--backbone",
        help="Treat --via as the backbone, the broker that joins all sites; see `flockmq fleet backbone`.",
    ),
]
RequiredVia = Annotated[
    str,
    typer.Option(
        parser=checked_via,
        metavar="HOST[:PORT]",
        help="Address of any running device, which passes the changes on to the fleet.",
    ),
]
NewMember = Annotated[str, typer.Argument(metavar="DEVICE", help="ID of the new member.")]
MemberHosts = Annotated[
    list[str] | None,
    typer.Option(
        help="Address or host name at which clients reach the new member; may be repeated."
    ),
]
SiteOfDevice = Annotated[
    str,
    typer.Option(
        metavar="SITE",
        help="Site of the device, for a fleet that has several; see docs/features/sites.md.",
    ),
]
CA = Path("ca")


def _publisher(*, backbone: bool) -> Callable[[Path, str], str] | None:
    """Return the function that publishes to the backbone, or None to publish through a device."""
    if not backbone:
        return None
    from flockmq.cli.commands.fleet.backbone.backbone import publish_to_backbone

    return publish_to_backbone


MemberRole = Annotated[
    RoleName,
    typer.Option(help="device: runs flockmq; operator: manages the fleet; viewer: only reads."),
]


@app.command()
def init(
    fleet: Annotated[str, typer.Argument(help="Name of the fleet.")] = "home",
    device: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", help="Also make this machine a device with this name, ready to run."
        ),
    ] = None,
    site: Annotated[
        str,
        typer.Option(
            help="Site of the fleet's devices, which appears in their topics; by default home."
        ),
    ] = "",
    directory: Directory = CA,
) -> None:
    """Create the certificate authority of a new fleet."""
    from flockmq.cli.commands.fleet import authority as ca

    ca.init(directory, fleet, device, site)


@app.command()
def invite(
    name: NewMember,
    role: MemberRole = RoleName.DEVICE,
    minutes: Annotated[
        float,
        number_option(min=0.01, max=1_440, help="Number of minutes for which the code is valid."),
    ] = 10,
    site: Annotated[
        str,
        typer.Option(
            help="Site of the new device. It is written to the device.toml and, once you have run `fleet "
            "backbone`, to the certificate. The default is the site of this machine's device, or else the "
            "site given to `fleet init`."
        ),
    ] = "",
    seed: Annotated[
        list[str] | None,
        typer.Option(
            help="HOST:PORT of a running device, for the device.toml of the new device; may be repeated."
        ),
    ] = None,
    backbone: Annotated[
        str,
        typer.Option(
            metavar="HOST[:PORT]",
            help="Make the new device a gateway to this backbone, the broker that joins sites.",
        ),
    ] = "",
    host: MemberHosts = None,
    days: Days = LIFE_DAYS,
    listen: Annotated[
        str, typer.Option(help="Address to listen on for the new device.")
    ] = "0.0.0.0",  # noqa: S104 - a client without the code gets nothing
    port: Annotated[
        int, typer.Option(min=0, max=65_535, help="Port to listen on; 0 picks a free one.")
    ] = 8884,
    directory: Directory = CA,
    json: Json = False,
) -> None:
    """Let one device join with `flockmq fleet enroll`.

    Shows a one-time code, and waits until the device has used it.
    """
    from flockmq.cli.commands.fleet.invite import Invitee
    from flockmq.cli.commands.fleet.invite import invite as do_invite
    from flockmq_broker.api.security import Role

    hosts = [host_of("--host", address) for address in host or []]
    invited = Invitee(name, Role(role), site, hosts, seed or [], days, backbone)
    do_invite(directory, invited, host_of("--listen", listen, port), port, minutes, as_json=json)


@app.command()
def enroll(
    context: typer.Context,
    code: Annotated[
        list[str],
        typer.Argument(metavar="CODE", help="The code that `flockmq fleet invite` shows."),
    ],
    at: Annotated[
        str, typer.Option(help="HOST or HOST:PORT of the machine that runs `flockmq fleet invite`.")
    ],
    identity: Annotated[Path, path_option(help="Identity folder to create.")] = Path("identity"),
    config: Annotated[
        Path, path_option(help="Config file to create, unless it already exists.")
    ] = Path("device.toml"),
) -> None:
    """Join a fleet with a code from `flockmq fleet invite`."""
    from flockmq.cli.commands.fleet.enroll import default_folder
    from flockmq.cli.commands.fleet.enroll import enroll as do_enroll

    if is_omitted(context, "identity") and is_omitted(context, "config"):
        folder = default_folder(identity)
        identity, config = folder / identity, folder / config
    do_enroll(" ".join(code), at, identity, config)


@app.command()
def issue(
    name: NewMember,
    role: MemberRole = RoleName.DEVICE,
    out: Annotated[
        Path | None,
        path_option(
            help="Identity folder to create; by default identity-DEVICE, or identity-SITE-DEVICE."
        ),
    ] = None,
    host: MemberHosts = None,
    days: Days = LIFE_DAYS,
    site: SiteOfDevice = "",
    directory: Directory = CA,
) -> None:
    """Create an identity folder for a new member.

    Copy the folder to the member's machine. To avoid copying, use `flockmq fleet invite` and `flockmq fleet enroll`.
    """
    from flockmq.cli.commands.fleet import authority as ca
    from flockmq_broker.api.security import Role

    hosts = [host_of("--host", address) for address in host or []]
    ca.issue(directory, name, Role(role), out, hosts, days, site)


@app.command("list")
def list_members(directory: Directory = CA, json: Json = False) -> None:
    """List the members, and when their certificates expire."""
    from flockmq.cli.commands.fleet import authority as ca

    ca.list_members(directory, as_json=json)


@app.command()
def renew(
    names: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[DEVICE]...",
            help="Members to renew; by default all whose renewal is due, or the one in --out.",
        ),
    ] = None,
    out: Annotated[
        Path | None,
        path_option(
            help="Identity folder on this machine, to which the new certificate is written."
        ),
    ] = None,
    site: SiteOfDevice = "",
    days: Annotated[
        float | None,
        number_option(
            min=0.01,
            max=LIFE_DAYS,
            help="Validity of each certificate in days, from now on. By default it is unchanged.",
        ),
    ] = None,
    via: Via = None,
    backbone: ToBackbone = False,
    directory: Directory = CA,
) -> None:
    """Renew certificates; devices get theirs through the mesh.

    With --site, the named devices belong to that site from now on.
    """
    from flockmq.cli.commands.fleet import authority as ca

    ca.renew(directory, names or [], out, via, site, days or 0, _publisher(backbone=backbone))


@app.command()
def revoke(
    name: Annotated[str, typer.Argument(metavar="DEVICE", help="ID of the member.")],
    via: Via = None,
    backbone: ToBackbone = False,
    directory: Directory = CA,
) -> None:
    """Revoke a member's certificates, and change the fleet key."""
    from flockmq.cli.commands.fleet import authority as ca

    ca.revoke(directory, name, via, _publisher(backbone=backbone))


@app.command()
@connects_to_device
def remove(
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="ID of the device that will not return.")
    ],
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Remove a device that will not return from the fleet.

    The status no longer lists it, and `flockmq swarm stop` no longer waits for it. Switch it off first. If the fleet
    has certificates, also run `flockmq fleet revoke` first.
    """
    from flockmq.cli.commands.fleet.remove import remove as do_remove

    run_async(do_remove(connection.target(), name, as_json=json))


@app.command()
def keep(via: RequiredVia, backbone: ToBackbone = False, directory: Directory = CA) -> None:
    """Keep certificates valid until Ctrl-C.

    Every hour, the certificates that are due are renewed and published.
    """
    from flockmq.cli.commands.fleet import authority as ca

    if backbone:
        from flockmq.cli.commands.fleet.backbone.backbone import keep as keep_at_backbone

        keep_at_backbone(directory, via)
    else:
        ca.keep(lambda: ca.renew(directory, (), None, via))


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


@app.command()
def backbone(
    hosts: Annotated[
        list[str],
        typer.Argument(
            metavar="HOST...", help="Addresses and names at which gateways reach the broker."
        ),
    ],
    out: Annotated[Path, path_option(help="Folder to create or update.")] = Path("backbone"),
    folder: Annotated[
        str, typer.Option(help="Where the files will be on the broker's machine; by default --out.")
    ] = "",
    nats: Annotated[
        bool, typer.Option("--nats", help="Configure a nats-server on each HOST instead.")
    ] = False,
    directory: Directory = CA,
) -> None:
    """Prepare the broker that joins the fleet's sites.

    Generates the configuration, certificate and access rules for Mosquitto.
    """
    from flockmq.cli.commands.fleet.backbone.backbone import prepare

    prepare(directory, [host_of("HOST", host) for host in hosts], out, folder, nats=nats)


@app.command()
def publish(via: RequiredVia, backbone: ToBackbone = False, directory: Directory = CA) -> None:
    """Publish the latest certificates, revocations and fleet key."""
    if publish_to_backbone := _publisher(backbone=backbone):
        print_line(publish_to_backbone(directory, via))
        return
    from flockmq.cli.commands.fleet import authority as ca

    print_line(ca.publish(directory, via))


@app.command("rotate-key")
def rotate_key(via: Via = None, backbone: ToBackbone = False, directory: Directory = CA) -> None:
    """Change the fleet key, which authenticates messages.

    `flockmq fleet keep` does this every 30 days, and `flockmq fleet revoke` at once.
    """
    from flockmq.cli.commands.fleet import authority as ca

    ca.rotate_key(directory, via, _publisher(backbone=backbone))


@app.command("confirm-clock")
def confirm_clock(directory: Directory = CA) -> None:
    """Confirm this machine's clock after a command rejected it."""
    from flockmq.cli.commands.fleet import authority as ca

    ca.confirm_clock(directory)

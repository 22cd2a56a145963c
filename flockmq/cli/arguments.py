"""Command-line options shared by several commands, and parsing of host names given in options."""

from __future__ import annotations

import math
import os
from enum import StrEnum
from pathlib import Path
from typing import Annotated, Any

import typer

from flockmq.cli.service.service_files import default_path
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.text.typed_values import expanded
from flockmq_agent.core.config.addresses import Address, AddressError, parse_address

LOOPBACK = "127.0.0.1"
TLS_PORT = 8883


def path_option(*names: str, help: str, envvar: str | None = None) -> Any:  # noqa: A002 - typer's name for it
    """Return an option for a path, in which `~` stands for the home directory."""
    return typer.Option(*names, parser=expanded, metavar="PATH", help=help, envvar=envvar)


def device_file_option(*, help: str) -> Any:  # noqa: A002 - typer's name for it
    """Return an option for one of a device's files. On a board, its default can be the file of the service."""
    return typer.Option(parser=expanded, metavar="PATH", help=help, callback=_resolve_default)


def is_omitted(context: typer.Context, name: str) -> bool:
    """Return whether the command line leaves an option out."""
    source = context.get_parameter_source(name)
    return source is not None and source.name == "DEFAULT"


def _resolve_default(context: typer.Context, option: typer.CallbackParam, value: Path) -> Path:
    return default_path(value) if is_omitted(context, option.name or "") else value


def number_option(*names: str, help: str, **limits: Any) -> Any:  # noqa: A002 - typer's name for it
    """Return a float option that rejects `nan`, which passes typer's own range check."""
    return typer.Option(*names, help=help, callback=_refuse_nan, **limits)


def first_port_option(*, help: str) -> Any:  # noqa: A002 - typer's name for it
    """Return the option for the first port of a fleet on this machine. Its maximum leaves room for the other ports."""
    return typer.Option(min=1, max=65_000, help=help)


def _refuse_nan(value: float | None) -> float | None:
    if value is not None and math.isnan(value):
        raise typer.BadParameter("nan is not a number.")
    return value


Host = Annotated[
    str,
    typer.Option(
        "--host",
        "-h",
        envvar="FLOCKMQ_HOST",
        help="Host name or address of the device to connect to.",
    ),
]
Port = Annotated[
    int | None,
    typer.Option(
        "--port",
        "-p",
        min=1,
        max=65_535,
        envvar="FLOCKMQ_PORT",
        help="Port of that device. The default is 1883, or 8883 with --identity.",
    ),
]
IdentityFolder = Annotated[
    Path | None,
    path_option(
        "--identity",
        envvar="FLOCKMQ_IDENTITY",
        help="Your identity folder. With this option, the connection uses TLS.",
    ),
]
UserName = Annotated[
    str | None,
    typer.Option(
        "--user",
        "-u",
        envvar="FLOCKMQ_USER",
        help="User name on that device. You are prompted for the password.",
    ),
]
PasswordFile = Annotated[
    Path | None,
    path_option(
        envvar="FLOCKMQ_PASSWORD_FILE",
        help="Read the password from this file, which must have mode 0600.",
    ),
]

Json = Annotated[bool, typer.Option("--json", help="Print one JSON object.")]

ExpectOption = Annotated[
    str | None,
    typer.Option(
        "--expect",
        metavar="NAME",
        help="Name of the device that you expect to answer. Any other device is rejected. Requires --identity.",
    ),
]


def is_default(option: str, value: object) -> bool:
    """Return whether a connection option has its value from the environment or the defaults file."""
    default = os.environ.get(f"FLOCKMQ_{option.upper()}")
    if default is None:
        return False
    return value == expanded(default) if isinstance(value, Path) else str(value) == default


def address_of(host: str, port: int | None, identity: Path | None) -> Address:
    """Return the address to connect to; the default port depends on whether TLS is used.

    If both options name a port, the one that was typed counts before a default.

    Raises:
        ConfigError: The host is invalid, or contains a different port.
    """
    try:
        address = parse_address(host, tls=identity is not None, port_behind_ipv6=False)
    except AddressError as error:
        raise ConfigError(f"--host: {error}; for example, write 192.0.2.7") from None
    if address.port and is_default("port", port):
        port = address.port
    if port and address.port not in {0, port} and not is_default("host", host):
        raise ConfigError(
            f"--host contains port {address.port}, but --port is {port}; leave one of them out"
        )
    return Address(address.host, port or address.port or (1883 if identity is None else TLS_PORT))


def host_of(option: str, text: str, port: int | None = None) -> str:
    """Parse and return the host in an option's value.

    Args:
        option: Name of the option, for error messages.
        text: Value of the option.
        port: Port given in a separate option. If None, a port in `text` is ignored.

    Raises:
        ConfigError: The host is invalid, or contains a different port.
    """
    try:
        address = parse_address(text, port_behind_ipv6=False)
    except AddressError as error:
        raise ConfigError(f"{option}: {error}; for example, write 192.0.2.7") from None
    if port is not None and address.port not in {0, port}:
        raise ConfigError(
            f"{option} contains port {address.port}, but --port is {port}; use --port {address.port}"
        )
    return address.host


class RoleName(StrEnum):
    """A copy of the values of `flockmq_broker.security.identity.member.Role`, whose module is slow to import."""

    OPERATOR = "operator"
    DEVICE = "device"
    VIEWER = "viewer"

"""`flockmq fleet invite`: lets one new device join with a one-time code that is valid for a few minutes.

The command listens with a temporary certificate, and signs one request that proves knowledge of the code
(`flockmq_broker/security/authority/enrolment.py`). It succeeds when the device confirms that it has stored its
identity, and fails when the code expires or the attempts are used up.

The new device must be able to reach this machine. On failure, `EnrolmentFailed` is raised and no certificate is issued.
One exception: if only the device's confirmation is lost, it may have a certificate, which `flockmq fleet list` shows.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import ssl
import sys
from contextlib import nullcontext, redirect_stdout
from datetime import timedelta
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding

from flockmq.cli.commands.fleet.authority import warn_if_clock_unsynchronised
from flockmq.cli.commands.fleet.default_site import check_site, default_site
from flockmq.cli.commands.fleet.own_device import own_device
from flockmq.cli.output.text import print_json, print_line
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.addresses import Address, AddressError, is_loopback, parse_address
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_broker.api.errors import AuthorityUnusable, EnrolmentFailed, SecretUnusable
from flockmq_broker.api.node import listen_on, own_addresses
from flockmq_broker.api.runtime import error_text, time_limit, time_limit_at, wall_ms, write_file
from flockmq_broker.api.security import (
    CERTIFICATE_FILE,
    EXCHANGE_S,
    KEY_FILE,
    LINE_BYTES_MAX,
    Authority,
    EnrolmentAnswer,
    EnrolmentRequest,
    InvalidCertificateError,
    Invitation,
    Role,
    certificates,
    make_code,
)

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

CONNECTIONS_MAX: Final = 8
"""Maximum concurrent connections, each limited to EXCHANGE_S. Only one device is expected."""
DOCUMENTATION_ADDRESS: Final = ("198.51.100.1", 9)
"""An address reserved for documentation (RFC 5737). No machine has it, so it is reached by the default route."""
LOOPBACK_OF_WILDCARD: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - looked up, not bound
"""The address to show for a wildcard, which nobody can dial, if the machine has no IPv4 network."""
CLOSE_S: Final = 1.0
"""Time to send the rest of the answer before a connection is aborted."""


class Invitee(NamedTuple):
    """The device that may join, and the settings it receives."""

    name: str
    role: Role
    site: str
    """The device's site; if empty, that of the device on this machine, or else the fleet's default."""
    hosts: Sequence[str]
    """Addresses and names at which clients reach the device; if empty, the address from which it joins."""
    seeds: Sequence[str]
    """`host:port` of running devices, in addition to the device on this machine."""
    days: float
    """Validity of each of the device's certificates."""
    backbone: str = ""
    """Address of the backbone, if the device is a gateway."""


def invite(
    directory: Path,
    invited: Invitee,
    host: str,
    port: int,
    minutes: float,
    *,
    as_json: bool = False,
) -> None:
    """Print a code, and wait until a device has joined with it.

    Raises:
        AuthorityUnusable: There is no authority, or the name is in use.
        SecretUnusable: The disk of the authority cannot be written.
        ConfigError: The site, a seed or the backbone is invalid.
        EnrolmentFailed: No device joined.
    """
    check_site(invited.site)
    invited = invited._replace(seeds=[_parse_seed(text) for text in invited.seeds])
    now_ms = wall_ms()
    with Authority.at(directory, now_ms) as authority:
        if invited.backbone:
            invited = invited._replace(backbone=_parse_backbone(authority, invited))
        own = own_device(authority.pem)
        invited = invited._replace(
            site=invited.site or (own.site if own else default_site(directory))
        )
        authority.check_free(invited.name, now_ms, _site_of(authority, invited))
        authority.save(now_ms)
    own_link_port = own.tls.port if own and own.tls and own.site == invited.site else None
    asyncio.run(_serve(directory, invited, own_link_port, host, port, minutes, as_json=as_json))


def _site_of(authority: Authority, invited: Invitee) -> str:
    """Return the site to put in a new device's certificate; empty if the fleet has a single site."""
    return invited.site if authority.names_sites and invited.role is Role.DEVICE else ""


def _parse_backbone(authority: Authority, invited: Invitee) -> str:
    """Return the address of the backbone for a gateway's device.toml. Raises ConfigError."""
    if invited.role is not Role.DEVICE:
        raise ConfigError("only a device can be a gateway; leave out --backbone or --role")
    if not authority.names_sites:
        raise ConfigError(
            "this fleet has no backbone yet; prepare it first with `flockmq fleet backbone HOST`"
        )
    try:
        address = parse_address(invited.backbone, tls=True)
    except AddressError as error:
        raise ConfigError(
            f"--backbone is not HOST or HOST:PORT: {error}; for example, write 192.0.2.7"
        ) from None
    return str(address) if address.port else address.host


def _parse_seed(text: str) -> str:
    try:
        address = parse_address(text)
    except AddressError as error:
        raise ConfigError(
            f"--seed is not HOST:PORT: {error}; for example, write 192.0.2.7:8883"
        ) from None
    if not address.port:
        raise ConfigError(
            f"--seed {text} has no port; for example, write {address._replace(port=8883)}"
        )
    return str(address)


async def _serve(
    directory: Path,
    invited: Invitee,
    own_link_port: int | None,
    host: str,
    port: int,
    minutes: float,
    *,
    as_json: bool,
) -> None:
    """Listen for the new device. `own_link_port` is the link port of the device on this machine, if there is one."""
    context, certificate = _make_context(timedelta(minutes=minutes))
    now_s = asyncio.get_running_loop().time()
    invitation = Invitation(make_code(certificate), now_s + minutes * 60)
    enrolment = _EnrolmentServer(directory, invited, invitation, own_link_port)
    try:
        server = await asyncio.start_server(
            enrolment.accept,
            sock=listen_on(host, port),
            ssl=context,
            ssl_handshake_timeout=EXCHANGE_S,
            limit=LINE_BYTES_MAX,
        )
    except OSError as error:
        raise EnrolmentFailed(
            f"cannot listen on {host}:{port}: {error_text(error)}; choose another address with --listen or --port"
        ) from None
    async with server:
        first, *others = await _addresses_to_show(host)
        port = server.sockets[0].getsockname()[1]
        if as_json:
            addresses = [f"{address}:{port}" for address in (first, *others)]
            print_json({"code": str(invitation.code), "at": addresses})
        else:
            print_line(f"run this on {invited.name}, within {minutes:g} minutes:")
            print_line(f"  flockmq fleet enroll {invitation.code} --at {Address(first, port)}")
            if invited.role is Role.DEVICE:
                print_line(_advice_for_new_board(f"{invitation.code} --at {Address(first, port)}"))
            if is_loopback(first) and not is_loopback(host):
                print_line(
                    "this machine has no IPv4 network, so only a device on it can join; "
                    "on IPv6, specify this machine's address with --listen"
                )
            if others:
                print_line(f"if it cannot reach that address, try {', '.join(others)}")
        with redirect_stdout(sys.stderr) if as_json else nullcontext():
            await _wait_for(invited, invitation, enrolment, minutes)


def _advice_for_new_board(invitation: str) -> str:
    """Return how a board without flockmq joins. Scripts expect the invitation once, so only a terminal repeats it."""
    if not sys.stdout.isatty():
        return "on a new board without flockmq, give the same code and address to `sudo deploy/pi/install --join`"
    return (
        "or, on a new board without flockmq, run this in a clone (for a rover, add --swarm FOLDER):\n  sudo "
        f"deploy/pi/install --join {invitation}"
    )


async def _wait_for(
    invited: Invitee, invitation: Invitation, enrolment: _EnrolmentServer, minutes: float
) -> None:
    """Wait until the device has joined, and print a confirmation."""
    try:
        async with time_limit_at(invitation.until_s):
            await enrolment.done
        await enrolment.finish_connections()
    except TimeoutError:
        raise EnrolmentFailed(
            f"{invited.name} did not join within {minutes:g} minutes, and the code has expired; create a new one"
        ) from None
    print_line(f"{invited.role} {invited.name} has joined")
    warn_if_clock_unsynchronised()


async def _addresses_to_show(host: str) -> list[str]:
    """Return this machine's addresses, with the default route's first, before others such as network bridges."""
    try:
        addresses = await own_addresses(host)
    except (OSError, ValueError):  # there is no network, or no IPv4
        return [LOOPBACK_OF_WILDCARD.get(host, host)]
    default = _default_route_address()
    return sorted(addresses, key=lambda address: address != default)


def _default_route_address() -> str | None:
    """Return this machine's address on the default route; no packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.connect(DOCUMENTATION_ADDRESS)
        except OSError:
            return None
        return str(probe.getsockname()[0])


def _make_context(life: timedelta) -> tuple[ssl.SSLContext, bytes]:
    """Return a TLS context with a new certificate, and that certificate in DER."""
    key = certificates.make_key()
    certificate = certificates.self_signed("invitation", key, wall_ms(), life)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    with temporary_folder() as folder:
        certificate_file, key_file = folder / CERTIFICATE_FILE, folder / KEY_FILE
        write_file(certificate_file, certificate.public_bytes(Encoding.PEM))
        write_file(key_file, certificates.key_bytes(key), secret=True)
        context.load_cert_chain(certificate_file, key_file)
    return context, certificate.public_bytes(Encoding.DER)


class _EnrolmentServer:
    """The server side of enrolment: answers devices that want to join, and signs at most one request."""

    def __init__(
        self, directory: Path, invited: Invitee, invitation: Invitation, own_link_port: int | None
    ) -> None:
        self._directory = directory
        self._invited = invited
        self._invitation = invitation
        self._own_link_port = own_link_port
        self._connections: set[asyncio.Task[None]] = set()
        self._answer: EnrolmentAnswer | None = None
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Resolved when a device has stored its identity, or with an exception when no device can join any more."""

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve a connection in a separate task, since asyncio logs an error if its own handler task is cancelled."""
        if len(self._connections) >= CONNECTIONS_MAX:
            writer.transport.abort()
            return
        task = asyncio.get_running_loop().create_task(self._serve_device(reader, writer))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)

    async def finish_connections(self) -> None:
        """Wait until the last answers are sent, for at most CLOSE_S."""
        if self._connections:
            await asyncio.wait(self._connections, timeout=CLOSE_S)

    async def _serve_device(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Answer one request. An error caused by the client only closes this connection."""
        try:
            async with time_limit(EXCHANGE_S):
                request = msgspec.json.decode(await reader.readuntil(b"\n"), type=EnrolmentRequest)
                local_address, peer_address = (
                    _address(writer, end) for end in ("sockname", "peername")
                )
                answer = self._answer_to(request, local_address, peer_address)
                writer.write(msgspec.json.encode(answer) + b"\n")
                await writer.drain()
                if not answer.refused and await reader.readuntil(b"\n") == b"stored\n":
                    self._finish(None)
        except (
            OSError, EOFError, TimeoutError, ValueError, RecursionError, asyncio.LimitOverrunError,
        ):  # fmt: skip
            pass  # the client disconnected, was too slow, or is not a device; others can still join
        finally:
            await _close(writer)

    def _answer_to(
        self, request: EnrolmentRequest, local_address: str, peer_address: str
    ) -> EnrolmentAnswer:
        """Check the code, and sign the request. The addresses are those of the connection's two ends."""
        now_s = asyncio.get_running_loop().time()
        refused = self._invitation.check(request, now_s)
        if refused:
            print_line(f"refused a device: {refused}")
            if not self._invitation.tries_left:
                self._finish(
                    EnrolmentFailed(
                        "too many attempts with a wrong code, so it is no longer valid; run the command again"
                    )
                )
            return EnrolmentAnswer(refused=refused)
        if self._answer is None:
            try:
                self._answer = self._sign(request, local_address, peer_address)
            except (AuthorityUnusable, InvalidCertificateError, SecretUnusable) as error:
                self._finish(EnrolmentFailed(f"{self._invited.name} cannot join: {error}"))
                return EnrolmentAnswer(
                    refused="the authority cannot sign; see the output of `flockmq fleet invite`"
                )
        return self._answer

    def _sign(
        self, request: EnrolmentRequest, local_address: str, peer_address: str
    ) -> EnrolmentAnswer:
        name, role, site, hosts, seeds, days, backbone = self._invited
        if self._own_link_port is not None:
            seeds = [*seeds, str(Address(local_address, self._own_link_port))]
        key = certificates.read_request(request.request.encode())
        now_ms = wall_ms()
        with Authority.at(self._directory, now_ms) as authority:
            certificate_site = _site_of(authority, self._invited)
            issued = authority.issue(
                name,
                role,
                key,
                now_ms,
                hosts=hosts or [peer_address],
                days=days,
                site=certificate_site,
            )
            return EnrolmentAnswer(
                name=name,
                site=site,
                seeds=tuple(seeds),
                authority=authority.pem.decode(),
                certificate=issued.pem,
                fleet_key=authority.key_notice(issued, now_ms).decode(),
                backbone=backbone,
            )

    def _finish(self, error: EnrolmentFailed | None) -> None:
        if self.done.done():
            return
        if error is None:
            self.done.set_result(None)
        else:
            self.done.set_exception(error)


def _address(writer: asyncio.StreamWriter, end: str) -> str:
    """Return the IP address of one end of a connection, without an IPv6 zone and with IPv4 mapping removed."""
    address = ipaddress.ip_address(str(writer.get_extra_info(end)[0]).partition("%")[0])
    return str(getattr(address, "ipv4_mapped", None) or address)


async def _close(writer: asyncio.StreamWriter) -> None:
    """Close a connection once all data is sent; abort it after CLOSE_S."""
    writer.close()
    try:
        async with time_limit(CLOSE_S):
            await writer.wait_closed()
    except OSError:
        pass  # closed by the other side, or timed out: TimeoutError is an OSError
    finally:
        writer.transport.abort()

"""`flockmq ca`: manages the fleet's certificate authority, and publishes changes to the fleet.

All commands run on the machine that holds the authority's folder. Certificates, the revocation list and the fleet key
are published as retained messages through any running device, so devices that are off receive them later. The
connection uses a temporary operator certificate, valid for OPERATOR_LIFE.

This machine's clock must be correct; an implausible time is refused. If publishing fails, the change stays stored, and
`flockmq fleet publish` publishes it later.
"""

from __future__ import annotations

import asyncio
import sys
import time
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeAlias

from flockmq.cli.arguments import TLS_PORT
from flockmq.cli.commands.fleet.default_site import check_site, store_default_site
from flockmq.cli.commands.fleet.saved_work import print_saved_work
from flockmq.cli.connection.connect import WAIT_S, Target, connect
from flockmq.cli.connection.fleet_tls import FleetTls
from flockmq.cli.output.text import count_of, print_json, print_line
from flockmq_agent.contract.errors import ConfigError, NoDevice
from flockmq_agent.contract.local_topics import SETTINGS_TOPIC
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_agent.core.config.addresses import parse_address
from flockmq_agent.core.config.paths import path_exists, temporary_folder
from flockmq_broker.api.errors import AuthorityUnusable, FlockmqError
from flockmq_broker.api.node import (
    DEVICE_TOPIC,
    IntroductionError,
    identify_device_of_any_site,
)
from flockmq_broker.api.runtime import HostLookup, time_limit, wall_ms, write_file
from flockmq_broker.api.security import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    DAY_MS,
    FLEET_KEY_FILE,
    KEY_FILE,
    Authority,
    InvalidCertificateError,
    IssuedCertificate,
    Role,
    Trust,
    WallClockReading,
    expires_soon,
    hide_from_git,
    is_due,
    pem_in,
    pem_payload,
    system_moment,
    write_identity,
)
from flockmq_broker.api.topics import certificate_topic, fleet_key_topic, revocation_topic

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence

    from flockmq.cli.connection.device_client import DeviceClient

OPERATOR_LIFE: Final = timedelta(minutes=10)
PublishFunction: TypeAlias = "Callable[[Path, str], str]"
"""Takes the authority's folder and a broker's address, publishes the signed data, and returns the text to print."""
RENEW_INTERVAL_S: Final = 3_600.0
"""Interval between runs of `fleet keep`. Each run republishes everything, for devices that lost their disk."""
RENEW_RETRY_S: Final = 10.0
"""Retry interval of `fleet keep` while the device does not answer."""


def init(directory: Path, fleet: str, device: str | None = None, site: str = "") -> None:
    """Create the authority of a new fleet, and a first device on this machine if `device` names one."""
    from flockmq.cli.commands.fleet.own_device import check_own_device, make_own_device  # noqa: PLC0415 - the import takes 0.1 s

    check_site(site)
    if device is not None:
        check_own_device(device)
    Authority.create(directory, fleet, wall_ms())
    print_line(f"created the authority of fleet {fleet} in {directory}")
    if site:
        store_default_site(directory, site)
        print_line(f"its devices join the site {site}")
    print_line(
        "anyone with ca.key can add members to this fleet: do not copy this folder to devices, and keep a backup"
    )
    warn_if_clock_unsynchronised()
    if device is not None:
        make_own_device(directory, device)


def confirm_clock(directory: Path) -> None:
    """Accept this machine's clock after the authority has refused it as implausible."""
    now_ms = wall_ms()
    with Authority.at(directory, now_ms, confirmed=True) as authority:
        authority.save(now_ms)
    print_line(
        f"this machine's time, {WallClockReading(now_ms, synchronised=False)}, is accepted from now on"
    )


def warn_if_clock_unsynchronised() -> None:
    """Print the signing date, unless this machine's clock is synchronised.

    Devices rely on this date. In a network without time synchronisation, only a person can check it.
    """
    now = system_moment()
    if not now.synchronised:
        print_line(f"the date {now} comes from an unsynchronised clock: check that it is right")


def issue(
    directory: Path,
    name: str,
    role: Role,
    out: Path | None,
    hosts: Sequence[str],
    days: float,
    site: str = "",
) -> None:
    """Create an identity folder for a new member."""
    out = out or Path(f"identity-{site}-{name}" if site else f"identity-{name}")
    now_ms = wall_ms()
    with Authority.at(directory, now_ms) as authority:
        if path_exists(out / KEY_FILE):
            raise AuthorityUnusable(
                f"{out} already contains an identity; choose another folder with --out"
            )
        authority.create_identity_folder(out, name, role, now_ms, hosts=hosts, days=days, site=site)
    print_line(f"{role} {name}: ca.pem, own.pem and own.key in {out}, valid for {days:g} days")
    print_line(
        "it works at once; when a device is running, back up the certificate in the fleet with "
        "`flockmq fleet publish --via HOST`, so that you can revoke it even after restoring an older backup"
    )
    warn_if_clock_unsynchronised()


def list_members(directory: Path, *, as_json: bool = False) -> None:
    """Print the members, and how long their certificates are valid."""
    now_ms = wall_ms()
    with Authority.at(directory, now_ms) as authority:
        fleet, members = authority.fleet, authority.members(now_ms)
    if as_json:
        rows = [
            {
                "name": member.name,
                "site": member.site,
                "role": member.role,
                "expires_ms": member.not_after_ms,
                "due": member.due(now_ms),
            }
            for member in members
        ]
        print_json({"fleet": fleet, "members": rows})
        return
    print_line(f"fleet {fleet}: {count_of(len(members), 'member')}")
    for member in members:
        left_days = (member.not_after_ms - now_ms) / DAY_MS
        due = ", due for renewal" if member.due(now_ms) else ""
        print_line(f"  {member.role} {member.full_name}: {left_days:.0f} days left{due}")


def renew(
    directory: Path,
    names: Sequence[str],
    out: Path | None,
    via: str | None,
    site: str = "",
    days: float = 0,
    publisher: PublishFunction | None = None,
) -> None:
    """Renew certificates and publish them.

    Args:
        directory: Folder of the authority.
        names: Members to renew; if empty, all members whose renewal is due.
        out: Identity folder of a single member on this machine. Its certificate is written there, not published.
        via: Address through which the certificates are published; None postpones publishing.
        site: New site of the named devices; empty leaves the site unchanged.
        days: New validity of the certificates; 0 leaves it unchanged.
        publisher: Publishes through `via`. If None, `via` is a device.

    Raises:
        ConfigError: `out` is given together with several names.
        IdentityUnusable: `out` is not a valid identity folder.
    """
    if out is not None:
        _renew_folder(directory, names, out, site, days)
        return
    renew_members(directory, names, site, days)
    _publish_or_explain(directory, via, publisher)


def renew_members(
    directory: Path, names: Sequence[str] = (), site: str = "", days: float = 0
) -> None:
    """Renew certificates, and rotate the fleet key if it is due, without publishing; see `renew`.

    Without names, only device certificates are renewed. Whether a person gets a new certificate is the issuer's
    decision.
    """
    now_ms = wall_ms()
    with Authority.at(directory, now_ms) as authority:
        authority.renew_own_certificate_if_due(now_ms)
        members = [member for member in authority.members(now_ms) if member.due(now_ms)]
        due = [member.full_name for member in members if member.role is Role.DEVICE]
        renewed = authority.renew_all(names or due, now_ms, site, days)
        for member in renewed:
            print_line(f"renewed {member.full_name} for {member.days:g} days")
        for member in renewed if names else filter(partial(_ends_soon, now_ms), members):
            if member.role is not Role.DEVICE:
                ends = time.strftime("%Y-%m-%d", time.gmtime(member.not_after_ms // 1000))
                print_line(
                    f"{member.role} {member.name} has a certificate until {ends}: run `flockmq fleet renew "
                    f"{member.name} --out FOLDER` with its identity folder, since only devices receive new "
                    "certificates over the mesh"
                )
        if not names and authority.key_due(now_ms):
            due.append("key")
            print_line(f"changed the fleet key; it is number {authority.rotate_key(now_ms)} now")
    if names or due:
        warn_if_clock_unsynchronised()
    else:
        print_line("no renewal is due")


def _ends_soon(now_ms: int, member: IssuedCertificate) -> bool:
    return expires_soon(member.not_after_ms - now_ms, member.days * DAY_MS)


def _renew_folder(directory: Path, names: Sequence[str], out: Path, site: str, days: float) -> None:
    """Renew the certificate in an identity folder; without a name, only if renewal is due.

    The certificate in the folder decides whether it is due. The authority may already hold a newer certificate, but
    published renewals reach only devices.
    """
    if len(names) > 1:
        raise ConfigError("--out is the folder of one member; give only one name")
    now_ms = wall_ms()
    if names:
        name = names[0]
    else:
        own = Trust(out, system_moment).certificate
        if not is_due(own.not_after_ms - now_ms, own.not_after_ms - own.not_before_ms):
            print_line("no renewal is due")
            return
        name = own.full_name
    with Authority.at(directory, now_ms) as authority:
        renewed = authority.renew(name, now_ms, site, days)
        fleet_key, authority_pem = authority.key_notice(renewed, now_ms), authority.pem
    hide_from_git(out)
    write_file(out / CERTIFICATE_FILE, renewed.pem.encode())
    write_file(out / AUTHORITY_FILE, authority_pem)
    if fleet_key:
        write_file(out / FLEET_KEY_FILE, fleet_key, secret=True)
    print_line(f"renewed {name} for {renewed.days:g} days: own.pem in {out}")
    warn_if_clock_unsynchronised()


def rotate_key(directory: Path, via: str | None, publisher: PublishFunction | None = None) -> None:
    """Change the fleet key and publish it; see `renew`."""
    now_ms = wall_ms()
    with Authority.at(directory, now_ms) as authority:
        number = authority.rotate_key(now_ms)
    print_line(f"changed the fleet key; it is number {number} now")
    warn_if_clock_unsynchronised()
    _publish_or_explain(directory, via, publisher)


def revoke(
    directory: Path, name: str, via: str | None, publisher: PublishFunction | None = None
) -> None:
    """Revoke all certificates of a member, change the fleet key, and publish both; see `renew`.

    A repeated command only publishes, since the first may have reached no device. For an operator, list the settings
    that it has saved.
    """
    with Authority.at(directory, wall_ms()) as authority:
        has_sites = authority.names_sites
        is_member = _member(authority, name) is not None
    if via is not None and (has_sites or not is_member):
        # Publish first, which also updates the authority's records. An outdated copy of the folder may lack the member,
        # or know only an earlier member of this name. Within a site this is repaired afterwards, but other sites do not
        # have the member's certificate.
        with suppress(NoDevice):  # reported below, when the revocation is published
            (publisher or publish)(directory, via)
    with Authority.at(directory, wall_ms()) as authority:
        revoked_earlier = authority.revoked_member(name)
        member = revoked_earlier or _member(authority, name)
        count = 0 if revoked_earlier else authority.revoke(name, wall_ms())
    if count:
        print_line(f"revoked {count_of(count, 'certificate')} of {name}, and changed the fleet key")
    else:
        print_line(f"{name} is already revoked")
    if has_sites:
        print_line(
            "the backbone broker will refuse the certificate once you run `flockmq fleet backbone` again and restart "
            "that broker"
        )
    warn_if_clock_unsynchronised()
    _publish_or_explain(directory, via, publisher)
    if member is None or member.role is Role.OPERATOR:
        report = None
        if via is not None and publisher is None:
            with suppress(NoDevice, TimeoutError):
                report = asyncio.run(_settings_report(directory, *parse_address(via, TLS_PORT)))
        print_saved_work(member.name if member else name, report)


def _member(authority: Authority, name: str) -> IssuedCertificate | None:
    members = authority.members(wall_ms())
    return next((member for member in members if name in {member.name, member.full_name}), None)


async def _settings_report(directory: Path, host: str, port: int) -> bytes | None:
    """Return a device's report of its settings; None if its release has none."""
    async with _as_operator(directory, host, port) as (client, _), time_limit(WAIT_S):
        return (await _retained(client, SETTINGS_TOPIC)).get(SETTINGS_TOPIC)


def publish(directory: Path, via: str) -> str:
    """Publish the latest certificates, revocations and fleet key. Return a text that says who received them.

    Raises:
        NoDevice: The device cannot be reached, or belongs to another fleet.
    """
    site, others = asyncio.run(_publish(directory, *parse_address(via, TLS_PORT)))
    if not others:
        return f"published to the fleet through {via}"
    return (
        f"published to site {site} through {via}\nother sites learn of revocations through the backbone broker; new "
        "certificates and keys reach them with `flockmq fleet publish --backbone --via BROKER`, or through one of "
        "their own devices"
    )


def keep(step: Callable[[], None]) -> None:
    """Call `step`, which renews and publishes, every RENEW_INTERVAL_S until interrupted.

    Errors are printed, and the step is retried after RENEW_RETRY_S.
    """
    while True:
        pause_s = RENEW_INTERVAL_S
        try:
            step()
        except FlockmqError as error:
            pause_s = RENEW_RETRY_S
            sys.stderr.write(f"flockmq fleet keep: {error}; retrying in {pause_s:g} s\n")
        time.sleep(pause_s)  # the command has nothing else to do, and Ctrl-C ends it


def _publish_or_explain(
    directory: Path, via: str | None, publisher: PublishFunction | None
) -> None:
    """Publish through `via`, or without it print how to publish later."""
    if via is None:
        print_line(
            "not published yet: run `flockmq fleet publish --via HOST`, with the address of any running device"
        )
    else:
        print_line((publisher or publish)(directory, via))


@asynccontextmanager
async def _as_operator(
    directory: Path, host: str, port: int
) -> AsyncIterator[tuple[DeviceClient, str]]:
    """Connect to a device with a temporary operator certificate. Yield the client and the device's site."""
    now_ms = wall_ms()
    with temporary_folder() as folder:
        with Authority.at(directory, now_ms) as authority:
            revocations = authority.revocation_list(now_ms)
            write_identity(
                folder, authority.pem, *authority.operator_credentials(now_ms, OPERATOR_LIFE)
            )
        trust = Trust(folder, lambda: WallClockReading(now_ms, synchronised=True))
        trust.adopt_revocations(revocations)
        try:
            identified = await identify_device_of_any_site(HostLookup(host, port), trust)
        except IntroductionError as error:
            raise NoDevice(
                f"nothing was published through {host}:{port}: {error}; "
                "`flockmq fleet publish --via HOST` publishes all changes through another device"
            ) from None
        tls = FleetTls(trust, identified.introduction.device)
        async with connect(Target(host, port, tls)) as client:
            yield client, identified.introduction.site


async def _publish(directory: Path, host: str, port: int) -> tuple[str, bool]:
    """Publish through a device. Return the device's site, and whether the fleet has other sites."""
    advice = "repeat it with `flockmq fleet publish --via HOST`"
    with PendingChange("the update of certificates and revocations", advice) as change:
        async with _as_operator(directory, host, port) as (client, site):
            now_ms = wall_ms()
            await catch_up(directory, partial(_retained, client), site, now_ms)
            change.is_sent = True
            for topic, payload in values_for(directory, [site], now_ms).items():
                await client.publish(topic, payload, retained=True)
    with Authority.at(directory, now_ms) as authority:
        return site, any(member.site not in {"", site} for member in authority.members(now_ms))


async def _retained(client: DeviceClient, *filters: str) -> dict[str, bytes]:
    """Return a device's retained values that match these topic filters."""
    await client.subscribe(*filters)
    await client.subscribe(
        DEVICE_TOPIC
    )  # sentinel: its retained value arrives after all the others
    values = {}
    async for message in client.messages:
        if message.topic == DEVICE_TOPIC:
            break
        values[message.topic] = message.payload
    return values


async def catch_up(
    directory: Path,
    retained: Callable[..., Awaitable[dict[str, bytes]]],
    site: str,
    now_ms: int,
) -> None:
    """Update the authority's records from the fleet's retained values, in case its folder is an outdated copy.

    Args:
        directory: Folder of the authority.
        retained: Returns the retained values that match the given topic filters.
        site: The site whose values are read; "+" for all sites.
        now_ms: Current wall-clock time.
    """
    values = await retained(f"flock/v1/{site}/revocation/+", f"flock/v1/{site}/fleet-key/+")
    with Authority.at(directory, now_ms) as authority:
        is_older = authority.is_older(_pems_in(values))
    if is_older:
        print_line(
            f"{directory} was missing revocations or keys that the devices have, so it may be an older copy; "
            "it is now up to date"
        )
    if is_older or site != "+":  # all sites together may have 10,000 certificates
        values |= await retained(f"flock/v1/{site}/certificate/+")
    with Authority.at(directory, now_ms) as authority:
        authority.catch_up(_pems_in(values), now_ms)


def _pems_in(values: Mapping[str, bytes]) -> list[bytes]:
    pems = []
    for payload in values.values():
        with suppress(InvalidCertificateError):
            pems.append(pem_in(payload))
    return pems


def values_for(directory: Path, sites: Sequence[str], now_ms: int) -> dict[str, bytes]:
    """Return the revocation lists, fleet keys and certificates to publish for these sites, by topic."""
    values = {}
    with Authority.at(directory, now_ms) as authority:
        fleet = authority.fleet
        members: dict[str, list[IssuedCertificate]] = {}
        for member in authority.members(now_ms):
            members.setdefault(member.site, []).append(member)
        notices = authority.fleet_key_notices(now_ms, sites)
        for site, notice in zip(sites, notices, strict=True):
            revoked = authority.revocation_list(now_ms, site)
            values[revocation_topic(site=site, fleet=fleet)] = pem_payload(revoked)
            values[fleet_key_topic(site=site, fleet=fleet)] = pem_payload(notice)
            # People's certificates are published as a backup, so that an authority restored from an outdated copy can
            # still revoke them.
            for member in (*members.get("", ()), *members.get(site, ())):
                topic = certificate_topic(site=site, device=member.name)
                values[topic] = pem_payload(member.pem.encode(), authority.pem)
    return values

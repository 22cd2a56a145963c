"""`flockmq fleet backbone`: configures the backbone, the broker that joins sites, and publishes certificates to it.

`nats.py` generates the files for nats-server, and `backbone_acl.py` the access rules for both brokers.
"""

from __future__ import annotations

import asyncio
import getpass
import re
from contextlib import suppress
from datetime import timedelta
from functools import partial
from shlex import quote
from typing import TYPE_CHECKING, Final

from flockmq.cli.arguments import TLS_PORT
from flockmq.cli.commands.fleet import authority as ca
from flockmq.cli.commands.fleet.authority import (
    OPERATOR_LIFE,
    catch_up,
    values_for,
    warn_if_clock_unsynchronised,
)
from flockmq.cli.commands.fleet.backbone.backbone_acl import mosquitto_rules
from flockmq.cli.commands.fleet.backbone.nats import CLUSTER_FILE, NODES_MIN, SITES_FILE, nats_files
from flockmq.cli.commands.fleet.backbone.preserved_edits import UNEDITED_SUFFIX, with_edits
from flockmq.cli.connection.connect import Target, connect
from flockmq.cli.connection.fleet_tls import BackboneTls
from flockmq.cli.output.text import print_line
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.pending_change import PendingChange
from flockmq_agent.core.config.addresses import parse_address
from flockmq_agent.core.config.paths import temporary_folder
from flockmq_agent.core.signed_documents.backbone import (
    SAVED_AFTER,
    retained_at_backbone,
    save,
)
from flockmq_agent.core.signed_documents.retained import IN_FLIGHT_MAX
from flockmq_broker.api.errors import AuthorityUnusable
from flockmq_broker.api.runtime import NewFile, wall_ms, write_files
from flockmq_broker.api.security import (
    DAY_MS,
    LIFE_DAYS,
    Authority,
    Role,
    Trust,
    WallClockReading,
    common_name,
    hide_from_git,
    write_identity,
)

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

    from flockmq_broker.api.security import IssuedCertificate

CONFIGURATION: Final = """\
# Where the sites of fleet {fleet} meet. Made by `flockmq fleet backbone`; run that again to renew the certificate.
listener 8883
cafile {folder}/ca.pem
certfile {folder}/broker.pem
keyfile {folder}/broker.key
crlfile {folder}/revoked.pem
require_certificate true
use_identity_as_username true
acl_file {folder}/acl
max_queued_messages 0
persistence true
persistence_location {folder}/
autosave_on_changes true
autosave_interval {changes}
"""
SAVED_BEFORE: Final = "autosave_interval 60\n"
"""The autosave setting that releases 0.2.0 and 0.3.0 generated."""
USER: Final = """\
# If root starts Mosquitto, it runs as this user, who can read these files.
user {user}
"""


def prepare(
    directory: Path, hosts: Sequence[str], out: Path, folder: str, *, nats: bool = False
) -> None:
    """Write the broker's configuration, certificate and access rules.

    Args:
        directory: Folder of the authority.
        hosts: Addresses and names at which gateways reach the broker.
        out: Folder to create or update.
        folder: Path of the files on the broker's machine; if empty, `out`.
        nats: Configure a nats-server on each host, instead of a single Mosquitto.

    Raises:
        ConfigError: A cluster has exactly two nats-servers, or a host is given twice.
    """
    if nats and 1 < len(hosts) < NODES_MIN:
        raise ConfigError(
            "a cluster of two nats-servers stops when one of them does; specify one host, or three"
        )
    if nats and len(set(hosts)) < len(hosts):
        raise ConfigError("one host is listed twice; each nats-server needs its own")
    now_ms = wall_ms()
    with Authority.at(directory, now_ms) as authority:
        certificate, key = authority.broker_credentials(hosts, now_ms, timedelta(days=LIFE_DAYS))
        revoked, pem, fleet = authority.revocation_list(now_ms), authority.pem, authority.fleet
        members, by_name = authority.members(now_ms), authority.certificates_without_site(now_ms)
    sites = sorted({member.site for member in members if member.site})
    try:
        out.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise AuthorityUnusable(f"{out} cannot be created: {error.strerror}") from None
    hide_from_git(out)
    files = {"ca.pem": pem, "broker.pem": certificate}
    if nats:
        files |= nats_files(fleet, hosts, sites, out, folder or str(out.resolve()))
    else:
        files["revoked.pem"] = revoked
        files["acl"] = mosquitto_rules({member.name for member in by_name} - {*sites}).encode()
        files["mosquitto.conf"] = _configuration(fleet, out, folder).encode()
    files |= _with_edits(out, files)
    new_files = [NewFile(out / name, content, name in SECRETS) for name, content in files.items()]
    write_files([*new_files, NewFile(out / "broker.key", key, secret=True)])
    if nats:
        _show_nats(hosts, sites, out, folder)
    else:
        configuration = quote(f"{folder or out}/mosquitto.conf")
        copied = f"copy them to {folder} on its machine, and " if folder else ""
        print_line(
            f"the broker's files are in {out}; {copied}start it with `mosquitto -c {configuration}`"
        )
        _warn_of_ambiguous_names(by_name, sites)
    warn_if_clock_unsynchronised()
    siteless = [member.name for member in members if member.role is Role.DEVICE and not member.site]
    if siteless:
        print_line(
            f"{', '.join(siteless[:10])}{' and others' if siteless[10:] else ''}: their certificates have no site, so "
            "the broker refuses them; run `flockmq fleet renew NAME --site SITE`"
        )


def _warn_of_ambiguous_names(
    certificates: Sequence[IssuedCertificate], sites: Sequence[str]
) -> None:
    """Warn of members that Mosquitto would mistake for an operator or a site.

    Releases up to 0.2.0 issued such certificates.
    """
    for certificate in certificates:
        name = certificate.name
        is_ambiguous = name in sites or (
            name == Role.OPERATOR and certificate.role is not Role.OPERATOR
        )
        if (
            is_ambiguous
            and certificate.pem
            and not certificate.site
            and common_name(certificate.pem.encode()) == name
        ):
            print_line(
                f"Mosquitto gives {certificate.role} {name} the rights of the site or role with the same name: "
                f"run `flockmq fleet revoke {name}`, and let it join again"
            )


def _show_nats(hosts: Sequence[str], sites: Sequence[str], out: Path, folder: str) -> None:
    """Print how to start each nats-server node, and how to add a site."""
    copied = f", which each node needs in {folder}" if folder else ""
    print_line(f"the files of nats-server are in {out}{copied}; start it with")
    for number, host in enumerate(hosts, 1):
        print_line(f"  nats-server -c {folder or out}/node-{number}.conf    # on {host}")
    print_line(
        f"it admits: {', '.join(sites) or 'no site yet'}; for a new site, issue a certificate to its first device, run "
        f"this again, copy {SITES_FILE} to each node, and run `nats-server --signal reload` there"
    )


def _configuration(fleet: str, out: Path, folder: str) -> str:
    text = CONFIGURATION.format(
        fleet=fleet, folder=folder or str(out.resolve()), changes=SAVED_AFTER
    )
    with suppress(OSError, KeyError):  # the user has no name; KeyError before Python 3.13
        if not folder:  # on another machine, Mosquitto's own user probably owns the files
            text += USER.format(user=getpass.getuser())
    return text


def _with_edits(out: Path, files: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the configuration files with the user's edits merged in, plus an unedited copy of each."""
    merged = {}
    for name, content in files.items():
        if name == "mosquitto.conf" or name.startswith("node-"):
            new = content.decode()
            before = re.sub("autosave_on_changes .*\n.*\n", SAVED_BEFORE, new)
            merged[name] = with_edits(out / name, new, before).encode()
            merged[name + UNEDITED_SUFFIX] = content
            if merged[name] != content:
                print_line(f"your changes in {out / name} are kept")
    return merged


SECRETS: Final = frozenset({CLUSTER_FILE, "acl"})
"""Files besides the key that other users must not read. Mosquitto will refuse a world-readable ACL file."""
PUBLISHED_MARKER_TOPIC: Final = "flock/v1/all/published"
"""Marker retained at the broker after certificates were published, to detect data loss. No site receives it."""


class BackbonePublishCache:
    """The values that `fleet keep` has already published, so that it sends only changes.

    Everything is republished once a day, and immediately if the broker has lost its retained values. Each site receives
    all that is published for it, so hourly republishing would cost as much traffic as the site's summaries.
    """

    def __init__(self) -> None:
        self._values: dict[str, bytes] = {}
        self._since_ms = 0

    def new_in(
        self, values: dict[str, bytes], now_ms: int, *, is_empty: bool = False
    ) -> dict[str, bytes]:
        """Return the values that need publishing: all of them if the broker is empty or a day has passed."""
        if is_empty or not 0 <= now_ms - self._since_ms < DAY_MS:
            self._values, self._since_ms = {}, now_ms
        return {name: value for name, value in values.items() if self._values.get(name) != value}

    def add(self, values: dict[str, bytes]) -> None:
        """Record values that the broker has acknowledged."""
        self._values.update(values)


def keep(directory: Path, via: str) -> None:
    """Renew the certificates that are due and publish them for all sites, until Ctrl-C."""
    published = BackbonePublishCache()

    def step() -> None:
        ca.renew_members(directory)
        print_line(publish_to_backbone(directory, via, published))

    ca.keep(step)


def publish_to_backbone(
    directory: Path, via: str, published: BackbonePublishCache | None = None
) -> str:
    """Publish certificates, revocations and shared keys for all sites. Return a confirmation to print.

    Args:
        directory: Folder of the authority.
        via: Address of the backbone.
        published: Values that the backbone already has; if None, everything is published.

    Raises:
        NoDevice: The broker cannot be reached.
    """
    asyncio.run(
        _publish(directory, *parse_address(via, TLS_PORT), published or BackbonePublishCache())
    )
    return f"published to all sites through {via}"


async def _publish(directory: Path, host: str, port: int, published: BackbonePublishCache) -> None:
    now_ms = wall_ms()
    advice = "repeat it with `flockmq fleet publish --backbone --via BROKER`"
    change = PendingChange("the update of certificates and revocations", advice)
    with change, temporary_folder() as folder:
        with Authority.at(directory, now_ms) as authority:
            write_identity(
                folder, authority.pem, *authority.operator_credentials(now_ms, OPERATOR_LIFE)
            )
        trust = Trust(folder, lambda: WallClockReading(now_ms, synchronised=True))
        async with connect(Target(host, port, BackboneTls(trust, host))) as client:
            markers = await retained_at_backbone(client, PUBLISHED_MARKER_TOPIC)
            await catch_up(directory, partial(retained_at_backbone, client), "+", now_ms)
            with Authority.at(directory, now_ms) as authority:
                sites = sorted({member.site for member in authority.members(now_ms) if member.site})
            all_values = values_for(directory, sites, now_ms)
            new = published.new_in(
                all_values, now_ms, is_empty=PUBLISHED_MARKER_TOPIC not in markers
            )
            values = [*new.items()]
            change.is_sent = bool(values)
            for at in range(0, len(values), IN_FLIGHT_MAX):
                batch = values[at : at + IN_FLIGHT_MAX]
                await asyncio.gather(
                    *(client.publish(name, payload, retained=True) for name, payload in batch)
                )
                published.add(dict(batch))
            if PUBLISHED_MARKER_TOPIC not in markers:
                await client.publish(PUBLISHED_MARKER_TOPIC, b"{}", retained=True)
            if new:
                await save(client)

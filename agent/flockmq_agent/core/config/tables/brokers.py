"""`[[hub]]` and `[[bridge]]` of device.toml: third-party brokers that this device connects to.

A hub without a key could publish in any device's name, so omitting the key needs explicit consent. Keys and passwords
are in separate files that only their owner may read; they are read when the device is created. The modules that connect
to such brokers are imported only then, since most devices have none.
"""

from __future__ import annotations

import math
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Literal, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.core.config.tables.types import ConfigTable, Id, RemotePort
from flockmq_broker.api.runtime import (
    parse_duration,
    read_passwords,
    read_secret,
)
from flockmq_broker.api.security import RESERVED_SITE_NAMES
from flockmq_broker.api.topics import check_topic_filter, check_topic_name

if TYPE_CHECKING:
    from flockmq_broker.api.mqtt import BrokerAddress
    from flockmq_broker.api.node import BridgeAt, HubAt
    from flockmq_broker.api.security import Trust

KEY_BYTES_MIN: Final = 16
"""Minimum size of a hub's key: 128 bits, if the bytes are random."""
CROSSINGS_MAX: Final = 64
"""Maximum filters per direction; each new topic is matched once against all of them. The value is an estimate, not
measured."""
BACKBONE_MBIT_S: Final = 1.0
"""Default rate at which a site sends to other sites."""
BYTES_PER_MBIT: Final = 1e6 / 8


class ForeignBrokerConfig(ConfigTable, frozen=True, kw_only=True):
    """Keys that `[[hub]]` and `[[bridge]]` have in common."""

    tls: bool | None = None
    """Whether the connection is encrypted; by default, if there is a ca_file or a certificate_file."""
    ca_file: str | None = None
    """PEM file with the authorities that may have signed the broker's certificate; default: those of the system."""
    certificate_file: str | None = None
    """PEM file with this device's certificate for that broker."""
    private_key_file: str | None = None
    """File with the private key of certificate_file; mode 0600."""

    @property
    def encrypted(self) -> bool:
        """Whether the connection is encrypted."""
        return (
            bool(self.ca_file or self.certificate_file or self.private_key_file)
            if self.tls is None
            else self.tls
        )


class HubConfig(ForeignBrokerConfig, frozen=True):
    """`[[hub]]`: a third-party broker that relays between devices that cannot reach each other directly.

    In the hub's access rules, allow only devices on `mesh/v1/#`. Device `X` has the client id `flockmq-X`, subscribes
    to `mesh/v1/X/+` and `mesh/v1/+`, and publishes on `mesh/v1/X` and `mesh/v1/+/X`.
    """

    host: str
    """Address or name of the broker; with TLS the name in its certificate."""
    port: RemotePort = 0
    """The broker's port; by default 8883 with TLS, otherwise 1883."""
    key_file: str | None = None
    """File with the key that all devices at the hub share, and that the hub does not know; mode 0600."""
    integrity: Literal["tag", "none"] = "tag"
    """`tag`: frames are authenticated with the key. `none`: they are not, and there is no key_file."""
    peers: tuple[Id, ...] = ()
    """Devices to link to; empty: every device at the hub that has the key."""
    username: str | None = None
    """The user name at the broker; default: anonymous."""
    password_file: str | None = None
    """File with the password; mode 0600."""

    def __post_init__(self) -> None:
        """Set the default port."""
        _set_default_port(self)

    def at(self) -> HubAt:
        """Return the hub's settings for the node, with the secrets read from their files.

        Raises:
            SecretUnusable: A file cannot be used.
        """
        from flockmq_broker.api.node import HubAt

        key = b""
        if self.key_file is not None:
            key = read_secret(Path(self.key_file), "key of a hub", bytes_min=KEY_BYTES_MIN)
        return HubAt(_address(self), key, self.peers)


class CrossingConfig(ConfigTable, frozen=True):
    """An entry of `in` or `out`: messages that cross a bridge in that direction."""

    filter: str
    """MQTT topic filter."""
    qos: Annotated[int, Meta(ge=0, le=1)] = 1
    """The maximum QoS; messages of a higher QoS are downgraded."""
    retain: bool = False
    """Only in `out`: whether messages are retained at the broker, even if they are not retained in the mesh."""
    keep: str | None = None
    """Only in `out`: how long messages of any QoS are queued for the broker, such as "7d". By default only QoS 1 is
    queued. With MQTT 5, the user property `at_ms` says when each was published."""

    @property
    def keep_s(self) -> float:
        """`keep` in seconds; 0 if it is not set. Raises ValueError."""
        return 0.0 if self.keep is None else parse_duration(self.keep)


Crossings: TypeAlias = Annotated[tuple[CrossingConfig, ...], Meta(max_length=CROSSINGS_MAX)]


class BackboneSettings(NamedTuple):
    """A gateway's connection settings for the backbone, the broker that joins sites."""

    name: str
    """The bridge's name, which is the same on all gateways of a site."""
    address: BrokerAddress
    bytes_s_max: float
    """Maximum bytes per second that this site exports."""
    by_certificate: bool = False
    """Whether the device logs in with its identity."""


class BridgeConfig(ForeignBrokerConfig, frozen=True, rename={"inward": "in", "outward": "out"}):
    """`[[bridge]]`: a third-party broker whose clients take part in the mesh.

    Topics below `$`, `local/` and `mesh/` never cross. An incoming message has the rights of a program on the device.
    Properties and expiry cross if the broker has MQTT 5. A request needs a filter for its response topic, too.

    A message that the broker refuses is retried while other topics keep flowing. It is dropped if no retry can succeed,
    as with "packet too large", or once the broker has refused it for ten minutes while accepting others. One minute
    suffices if it holds up other topics. `flockmq status` reports the topic.
    """

    name: Id
    """The bridge's name. Use the same name on all devices that connect to this broker; only one of them is active."""
    host: str
    """Address or name of the broker; with TLS the name in its certificate."""
    port: RemotePort = 0
    """The broker's port; by default 8883 with TLS, otherwise 1883."""
    inward: Crossings = ()
    """Messages from that broker into the mesh."""
    outward: Crossings = ()
    """Messages from the mesh to that broker."""
    username: str | None = None
    """The user name at the broker; default: anonymous."""
    password_file: str | None = None
    """File with the password; mode 0600."""
    sites: bool = False
    """Whether this broker is the backbone that joins sites. If so, `in` and `out` need a separate bridge."""
    mbit_s: Annotated[float, Meta(ge=0.01, le=1_000)] | None = None
    """The maximum rate at which the device sends to this broker; by default unlimited, but 1 with `sites`. Beyond this
    or `messages_s`, messages at QoS 1 or with `keep` wait on disk, and others are dropped."""
    messages_s: Annotated[float, Meta(ge=0.1, le=1_000_000)] | None = None
    """The maximum number of messages a second that the device sends to this broker; by default unlimited. Set it below
    a broker's quota: a refusal repeats messages out of order, and the bridge cannot notice a silent discard."""
    local_prefix: str = ""
    """Precedes the topics of `in` and `out` in the mesh, such as "plant/"."""
    remote_prefix: str = ""
    """Precedes the topics of `in` and `out` at the broker, such as "shops/north/". Filters are written without either
    prefix. The response topic of a request is not changed."""
    client_id: Annotated[str, Meta(min_length=1, max_length=256)] | None = None
    """The client id at the broker, which must differ between gateways; by default "flockmq-{device}-{name}". Access
    rules must also allow this id plus `-ask`, which reads retained values. Otherwise the bridge sends all of the mesh's
    values, and may overwrite newer ones. If the broker allows one connection for each login, as Mosquitto does with
    `use_username_as_clientid`, values that were deleted there during an outage stay in the mesh."""
    alpn: Annotated[str, Meta(pattern=r"^[!-~]{1,255}\Z")] | None = None
    """The protocol name for the TLS handshake, such as "x-amzn-mqtt-ca" on port 443 of AWS IoT Core."""
    keep_alive_s: Annotated[int, Meta(ge=5, le=65_535)] | None = None
    """The MQTT keep-alive, by default 30. An idle bridge without a standby pings about once in this time. That takes 23
    MB a month, or 0.6 MB with 1200. Noticing a dead connection takes as long as the keep-alive."""
    timeout_s: Annotated[float, Meta(ge=1, le=600)] | None = None
    """The time for connecting and for the answer to a ping, by default 5. After a timeout, the time for connecting
    doubles, up to 20 s."""

    def __post_init__(self) -> None:
        """Set the default port, except for a backbone, whose port also depends on the device's identity."""
        if not self.sites:
            _set_default_port(self)

    def port_of(self, *, secured: bool) -> int:
        """Return the broker's port. `secured` is whether the device has an identity."""
        return self.port or (
            8883 if self.encrypted or self.uses_identity(secured=secured) else 1883
        )

    def uses_identity(self, *, secured: bool) -> bool:
        """Return whether the device authenticates to this broker with its fleet identity."""
        return self.sites and secured and self.tls is not False and not self.encrypted

    def at(self, site: str, state: Path | None = None) -> BridgeAt:
        """Return the bridge's settings for the node, with the secrets read from their files.

        Args:
            site: The device's site.
            state: The device's state folder; if None, the bridge stores nothing.

        Raises:
            SecretUnusable: A file cannot be used.
        """
        from flockmq_broker.api.node import BridgeAt, Filter, RateLimits, TopicPrefixes

        inward, outward = (
            tuple(Filter(entry.filter, entry.qos, entry.retain, entry.keep_s) for entry in entries)
            for entries in (self.inward, self.outward)
        )
        memory = None if state is None else state / f"bridge-{self.name}.json"
        limits = RateLimits((self.mbit_s or math.inf) * BYTES_PER_MBIT, self.messages_s or math.inf)
        prefixes = TopicPrefixes(self.local_prefix, self.remote_prefix)
        address = _address(self)
        if self.alpn and address.tls is not None:
            address.tls.set_alpn_protocols([self.alpn])
        timers = address.timers._replace(
            keep_alive_s=self.keep_alive_s or address.timers.keep_alive_s,
            timeout_s=self.timeout_s or address.timers.timeout_s,
        )
        at = BridgeAt(
            self.name,
            site,
            address._replace(timers=timers),
            inward,
            outward,
            memory,
            limits,
            prefixes,
        )
        return at._replace(client_id=self.client_id or at.client_id)

    def backbone(self, trust: Trust | None) -> BackboneSettings:
        """Return the settings for a backbone, with the secrets read from their files.

        Args:
            trust: The device's identity. It is used at the backbone too, unless this table names TLS files or sets
                `tls`.

        Raises:
            SecretUnusable: A file cannot be used.
        """
        secured = trust is not None
        address = _address(self)._replace(port=self.port_of(secured=secured))
        by_certificate = self.uses_identity(secured=secured)
        if trust is not None and by_certificate:
            address = address._replace(tls=trust.client_for_brokers())
        bytes_s_max = (self.mbit_s or BACKBONE_MBIT_S) * BYTES_PER_MBIT
        return BackboneSettings(self.name, address, bytes_s_max, by_certificate)


def _set_default_port(broker: HubConfig | BridgeConfig) -> None:
    if not broker.port:
        msgspec.structs.force_setattr(broker, "port", 8883 if broker.encrypted else 1883)


def _address(broker: HubConfig | BridgeConfig) -> BrokerAddress:
    """Return a broker's address, with the secrets read from their files.

    Raises:
        SecretUnusable: A file is missing or invalid, or others may read it.
    """
    from flockmq_broker.api.mqtt import BrokerAddress, foreign_context

    passwords: list[bytes | None] = [None]
    tls = None
    if broker.password_file is not None:
        candidates = read_passwords(Path(broker.password_file), f"password for {broker.host}")
        passwords = [*sorted(candidates, key=len)]  # try the candidate without trailing space first
    if broker.encrypted:
        files = (broker.ca_file, broker.certificate_file, broker.private_key_file)
        tls = foreign_context(*(None if name is None else Path(name) for name in files))
    password, *others = passwords
    return BrokerAddress(broker.host, broker.port, broker.username, password, tls, tuple(others))


def foreign_problem(
    hubs: tuple[HubConfig, ...], bridges: tuple[BridgeConfig, ...], site: str
) -> str:
    """Check the rules for hubs and bridges that types cannot express. Return the first error, or an empty string."""
    if site in RESERVED_SITE_NAMES and any(bridge.sites for bridge in bridges):
        return f"site {site} cannot be joined with others, since that name is reserved; choose another name"
    return _hub_problem(hubs) or _bridges_problem(bridges)


def _broker_problem(broker: HubConfig | BridgeConfig) -> str:
    if broker.password_file is not None and broker.username is None:
        return "has a password_file but no username; add one"
    if (broker.certificate_file is None) is not (broker.private_key_file is None):
        present, absent = "certificate_file", "private_key_file"
        if broker.certificate_file is None:
            present, absent = absent, present
        return f"has a {present} but no {absent}; add it"
    if broker.tls is False and (broker.ca_file or broker.certificate_file):
        return "has files for TLS but tls = false; remove one of them"
    return ""


def bridge_problem(bridge: BridgeConfig, where: str) -> str:
    """Return the first error of one bridge, whose table `where` names, or an empty string."""
    if bridge.sites and (bridge.inward or bridge.outward):
        return f"{where} has sites = true, so it cannot have `in` or `out`; use another [[bridge]] for those"
    if bridge.sites and (bridge.local_prefix or bridge.remote_prefix or bridge.messages_s):
        return (
            f"{where} has sites = true; local_prefix, remote_prefix and messages_s apply only to a bridge with `in` "
            "or `out`"
        )
    if not (bridge.sites or bridge.inward or bridge.outward):
        return f'{where} has neither `in` nor `out`; add one, such as in = [{{ filter = "machines/#" }}]'
    if any(entry.retain for entry in bridge.inward):
        return f"{where}: retain is only for `out`; remove it from `in`"
    if any(entry.keep is not None for entry in bridge.inward):
        return f"{where}: keep is only for `out`; the broker decides how long messages wait for this device"
    for entry in (*bridge.inward, *bridge.outward):
        try:
            check_topic_filter(entry.filter)
            if entry.keep_s and not entry.qos:
                return f"{where}, filter {entry.filter!r}: keep needs QoS 1; remove qos = 0"
        except ValueError as error:
            return f"{where}, filter {entry.filter!r}: {error}"
    if problem := _prefix_problem(bridge) or _connection_problem(bridge) or _broker_problem(bridge):
        return f"{where} {problem}"
    return ""


def _bridges_problem(bridges: tuple[BridgeConfig, ...]) -> str:
    for bridge in bridges:
        if problem := bridge_problem(bridge, f"[[bridge]] {bridge.name}"):
            return problem
    if sum(bridge.sites for bridge in bridges) > 1:
        return "several [[bridge]] have sites = true; keep one"
    names = [bridge.name for bridge in bridges]
    twice = [name for name in names if names.count(name) > 1]
    return f"[[bridge]] {twice[0]} is configured twice; remove one" if twice else ""


def _connection_problem(bridge: BridgeConfig) -> str:
    if bridge.sites and (
        bridge.client_id or bridge.alpn or bridge.keep_alive_s or bridge.timeout_s
    ):
        return "has sites = true; client_id, alpn, keep_alive_s and timeout_s apply only to a bridge with `in` or `out`"
    if bridge.alpn and not bridge.encrypted:
        return "has alpn, which is part of TLS; add tls = true"
    literal = (bridge.client_id or "").replace("{device}", "").replace("{name}", "")
    if "{" in literal or not literal.isprintable():
        return (
            f"has the client_id {bridge.client_id!r}; use printable text, {{device}} and {{name}}"
        )
    return ""


def _prefix_problem(bridge: BridgeConfig) -> str:
    prefixes = {"local_prefix": bridge.local_prefix, "remote_prefix": bridge.remote_prefix}
    for key, prefix in prefixes.items():
        if not prefix:
            continue
        if not prefix.endswith("/"):
            return f'has a {key} that does not end with a slash; write "{prefix}/"'
        try:
            check_topic_name(prefix)
        except ValueError as error:
            return f"has an invalid {key}: {error}"
    if bridge.local_prefix.startswith(("$", "local/", "mesh/")):
        return f"has the local_prefix {bridge.local_prefix!r}, whose topics never cross a bridge; choose another"
    return ""


def _hub_problem(hubs: tuple[HubConfig, ...]) -> str:
    for hub in hubs:
        where = f"[[hub]] {hub.host}"
        if hub.integrity == "tag" and hub.key_file is None:
            return (
                f"{where} has no key_file, so the hub could publish in any device's name; "
                "`head -c 32 /dev/urandom | base64 > hub.key && chmod 600 hub.key`, give every device at the hub "
                'that file and write key_file = "hub.key"; or accept the risk with integrity = "none"'
            )
        if hub.integrity == "none" and hub.key_file is not None:
            return f'{where} has a key_file but integrity = "none"; remove one of them'
        if problem := _broker_problem(hub):
            return f"{where} {problem}"
    endpoints = [(hub.host, hub.port) for hub in hubs]
    twice = [host for host, port in endpoints if endpoints.count((host, port)) > 1]
    return f"[[hub]] {twice[0]} is configured twice; remove one" if twice else ""

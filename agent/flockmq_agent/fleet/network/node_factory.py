"""Builds a device's node, identity, users and neighbourhood settings from device.toml."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from flockmq_agent.core.config.addresses import parse_address
from flockmq_broker.api.node import BrokerNode, Durability, Neighbour, NeighbourhoodSettings
from flockmq_broker.api.security import Anonymous, TagStrength, Users, UsersAt

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config
    from flockmq_broker.api.node import Store
    from flockmq_broker.api.security import TlsAt


def make_node(config: Config, store: Store, tls: TlsAt | None, users: UsersAt | None) -> BrokerNode:
    """Create the device's node. Raises FlockmqError."""
    bridges = [
        bridge.at(config.site, Path(config.state)) for bridge in config.bridge if not bridge.sites
    ]
    node = BrokerNode(
        config.device,
        store,
        host=config.broker.host,
        port=config.broker.port,
        websocket_port=config.broker.websocket_port,
        tls=tls,
        users=users,
        plugins=config.broker.plugins,
        proxies=config.broker.proxies,
        proxy_header_required=config.broker.proxy_header_required,
        hubs=[hub.at() for hub in config.hub],
        bridges=bridges,
        durability=Durability(config.store.durability),
    )
    if keep_s := config.store.keep_s:
        node.clients.keep_past(config.store.keep_topics or ["#"], keep_s)
    return node


def identity_from(config: Config) -> TlsAt | None:
    """Load this device's identity, if it has one.

    Raises:
        FlockmqError: The certificate or key cannot be used, or belongs to another device.
    """
    tls = config.tls
    if tls is None:
        return None
    from flockmq_broker.api.security import load_device_identity  # noqa: PLC0415 - only devices with an identity need it

    folder, strength = Path(tls.identity), TagStrength(tls.tags)
    return load_device_identity(
        config.device,
        folder,
        tls.host,
        tls.port,
        strength,
        tls_1_2=tls.tls_1_2,
        steady_kbit_s=tls.steady_kbit_s,
    )


def users_from(config: Config) -> UsersAt | None:
    """Load the users who may log in with a password, if the configuration names a users file.

    Raises:
        UsersUnusable: The file cannot be used.
    """
    if config.users is None:
        return None
    return UsersAt(Users(Path(config.users.file)), Anonymous(config.users.anonymous))


def neighbourhood_settings(config: Config) -> NeighbourhoodSettings:
    """Return the settings for neighbour discovery and selection."""
    return NeighbourhoodSettings(
        site=config.site,
        kind=config.kind,
        near=config.topology.near,
        far=config.topology.far,
        configured=[
            Neighbour(n.name, n.host, n.port or config.links_port) for n in config.neighbour
        ],
        seeds=[parse_address(text) for text in config.discovery.seeds],
        mdns=config.discovery.mdns,
        clients_host=config.broker.host,
        mqtt_name=config.discovery.mqtt_name,
        wireless=config.topology.wireless,
    )

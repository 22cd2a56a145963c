"""The MQTT server that is embedded in each device, for clients of MQTT 3.1, 3.1.1 and 5.

Unlike a stand-alone broker, it does not pass a message from publisher to subscriber by itself. Every publish goes to
the node, which hands back the messages of the whole fleet. A message at QoS 1 takes these steps:

1. A `Connection` reads the PUBLISH. If the client may write that topic, the node gets it (`Ingress.client_publish`).
2. The node calls `route`, here and on every other device that the mesh reaches. The `Router` queues the message for the
   sessions whose filters match.
3. At the end of its turn, the node stores what `take_changes` returns, and calls `flush`, which writes to the clients.
4. When the disk has synced, the node calls `on_synced`, and the publisher gets its PUBACK.

A neighbouring device connects like any client. Its connection then becomes a link, whose frames go to
`links/manager.py` instead of the router.

This server also serves the clients of amqtt's listeners (`amqtt_port/`). `connection.py`, `routing/router.py` and
`sessions/session.py` explain why amqtt's own code does not, and `tests/broker/server/clients/test_against_amqtt.py`
shows each defect.

It needs a running event loop, asyncio's or uvloop's. A client's fault disconnects only that client.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.errors import OperationPending, Refused
from flockmq_broker.base.eviction import describe_common_prefix
from flockmq_broker.security.acl.rights import Right
from flockmq_broker.security.users.users_file import Anonymous, UsersAt
from flockmq_broker.server.admission.authentication import ClientAuthenticator
from flockmq_broker.server.admission.external_servers import Admission
from flockmq_broker.server.admission.password_logins import PasswordLogins
from flockmq_broker.server.clients.client_list import (
    ClientRow,
    count_connected,
    list_clients,
    writers_of,
)
from flockmq_broker.server.clients.connection import Connection
from flockmq_broker.server.clients.listeners import ServerListeners
from flockmq_broker.server.clients.routing import persistence, subscriptions
from flockmq_broker.server.clients.routing.rights import SessionRights
from flockmq_broker.server.clients.routing.router import Router
from flockmq_broker.server.clients.sessions.session import Session
from flockmq_broker.server.clients.sessions.timestamps import timestamp
from flockmq_broker.server.clients.users_watcher import UsersWatcher
from flockmq_broker.server.clients.wills.replicas import WillReplicator
from flockmq_broker.server.limits import Limits
from flockmq_broker.server.statistics import BrokerStatistics
from flockmq_broker.server.transport.byte_stream import ConnectionTable
from flockmq_broker.server.transport.proxies import Proxies
from flockmq_broker.storage.delivery_log.losses import CursorKind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from flockmq_broker.mesh.events import ValueReplaced
    from flockmq_broker.security.trust import TlsAt
    from flockmq_broker.server.admission.plugins import Plugins
    from flockmq_broker.server.clients.amqtt_interface import ClientHooks, PortHooks
    from flockmq_broker.server.clients.shared_subscriptions.registry import SharedSubscriptions
    from flockmq_broker.server.clients.wills.registry import Wills
    from flockmq_broker.server.ingress import Ingress, LinkIngress, TurnResult
    from flockmq_broker.storage.delivery_log.cursor import LogCursor
    from flockmq_broker.storage.delivery_log.early_expiry import Correction
    from flockmq_broker.storage.delivery_log.store_interface import LogChanges, StoredLog
    from flockmq_broker.storage.store.session_journal import SessionChanges, StoredSession


AMQTT_VALUES: Final = "amqtt value "
"""The prefix under which the delivery log stores the private values of amqtt's port."""


class EmbeddedBroker:
    """The node's interface to the MQTT server.

    It constructs the listeners, the authenticator and the router, and starts and stops them in the right order.

    Args:
        ingress: The node.
        links: Receives the links that neighbours dial.
        device: This device's name, as in `mesh/v1/{to}/{from}`.
        host: Address to listen on.
        port: TCP port; 0 picks a free one, see `port`.
        websocket_port: WebSocket port; 0 picks a free one, and None opens no such listener.
        tls: The TLS listener's address and trust settings; None opens no such listener. If there is one, links must use
            it.
        users: The users who may log in by name and password; with None, names are ignored.
        plugins: amqtt's plugins for plain clients: options by the dotted path of the class.
        proxies: The addresses and networks that may name their clients by the PROXY protocol.
        proxy_header_required: Whether connections from `proxies` must begin with a PROXY header.
        limits: The broker's limits.
        sessions: The stored persistent sessions.
        log: The stored delivery log, in which messages wait for absent or slow subscribers; None keeps it in memory.

    Raises:
        PluginError: A plugin cannot be imported, or is of a kind that cannot work here.
    """

    def __init__(
        self,
        ingress: Ingress,
        links: LinkIngress,
        device: str,
        *,
        host: str = "127.0.0.1",
        port: int = 1883,
        websocket_port: int | None = None,
        tls: TlsAt | None = None,
        users: UsersAt | None = None,
        plugins: Mapping[str, Mapping[str, object]] | None = None,
        proxies: Sequence[str] = (),
        proxy_header_required: bool = False,
        limits: Limits | None = None,
        sessions: Iterable[StoredSession] = (),
        log: StoredLog | None = None,
    ) -> None:
        limits = limits or Limits()
        self._links = links
        self.amqtt: PortHooks | None = None
        """amqtt's port, which starts and closes with this broker."""
        self.has_access_control = users is not None or bool(plugins)
        """Whether users or plugins decide about plain clients."""
        self._amqtt_values = {
            name.removeprefix(AMQTT_VALUES): value
            for name, value in (() if log is None else log.values.items())
            if name.startswith(AMQTT_VALUES)
        }

        # The sessions, as they were stored.
        self._router = Router(
            ingress,
            device,
            limits,
            secured=tls is not None,
            log=log,
            on_corrected=self._on_clock_corrected,
            on_clock_set=self.on_clock_set,
        )
        self.log = self._router.log
        self._taken_log: LogChanges | None = None  # put back if the commit fails
        persistence.restore(self._router, sessions)
        if log is not None:
            self._router.records.restore(log.values, self._router.sessions)
        self._will_replicator = WillReplicator(
            self._router.wills, links, device, limits, secured=tls is not None
        )
        self.route = self._router.route
        """Delivers a message to the subscribed sessions. It is bound directly, to save a call per message."""
        self.trie = self._router.trie
        """The topic filters of all subscribers."""
        self.counters = counters = self._router.counters

        # The sockets.
        self._connections = ConnectionTable(limits, counters, self._router.slices)
        self.proxies = Proxies(proxies, self._connections, is_required=proxy_header_required)
        self.listeners = ServerListeners(
            self._connections,
            self.proxies,
            self._new_connection,
            host=host,
            port=port,
            websocket_port=websocket_port,
            tls=tls,
        )

        # Who may connect, and with which rights.
        trust = tls.trust if tls is not None else None
        self._bundle_authenticator = tls.seals if tls is not None else None
        self._users = users.users if users is not None else None
        self._rights = SessionRights(self._router, self._users, trust)
        self._logins = None if users is None else PasswordLogins(users.users, limits, counters)
        self._plugins = self._load_plugins(plugins, limits) if plugins else None
        self.has_login_plugin = self._plugins is not None and self._plugins.authenticates
        self._authenticator = ClientAuthenticator(
            trust,
            self._logins,
            Anonymous.DEVICE if users is None else users.anonymous,
            self._plugins,
            limits,
            counters,
        )
        self.admission = Admission(
            self._authenticator, trust, self._users, self._logins, self._connections
        )
        self._users_watcher = (
            None
            if users is None
            else UsersWatcher(users.users, self.sessions, self._authenticator, self.recheck_rights)
        )

    # Start and stop.

    async def start(self) -> None:
        """Start the plugins and open the listeners. If a listener cannot be opened, the others are closed again.

        Raises:
            PortInUse: Another program uses one of the ports.
            CannotListen: An address cannot be used for another reason.
            PluginError: A plugin does not start.
        """
        if self._plugins is not None:
            await self._plugins.start()
        try:
            await self.listeners.start()
        except BaseException:
            for connection in list(self._connections.open):
                connection.drop("the broker cannot start")
            await self.listeners.close()
            if self._plugins is not None:
                await self._plugins.close()
            raise
        self._router.start()
        self._rights.check_identities()  # users may have been removed while the device was off
        if self.amqtt is not None:
            await self.amqtt.start()

    async def shutdown(self) -> None:
        """Close the listeners, then every connection. The clients' wills are left to the next start.

        Does nothing if the broker is not running.
        """
        if not self.listeners.open:
            return
        self.listeners.stop_accepting()
        self.proxies.close()
        self._router.begin_shutdown()
        self._will_replicator.close()
        if self.amqtt is not None:
            await self.amqtt.close()
        await self._connections.close_all("the broker is shutting down")
        self._rights.close()
        self._router.close()
        if self._logins is not None:
            self._logins.close()
        await self.listeners.close()
        if self._plugins is not None:
            await self._plugins.close()

    def _new_connection(self) -> Connection:
        return Connection(self._connections, self._router, self._authenticator, self._links)

    # The end of a turn, in the order in which the node calls.

    def take_changes(self) -> SessionChanges | None:
        """Return the changes of persistent sessions, which must be stored before the next `flush`; None without any.

        The node stores them in one commit with its positions in the mesh's streams. So after a crash, a message is
        either queued in its sessions or fetched again, but never both.
        """
        self._router.writes.prepare()
        log = self.log.take() if self.log.entries.is_changed else None
        self._taken_log = log
        journal = self._router.journal
        is_idle = log is None and not (journal.changes or journal.whole or journal.binding)
        return (
            None if is_idle else journal.take(partial(persistence.describe_all, self._router), log)
        )

    def changes_lost(self) -> None:
        """Record that the last `take_changes` result was not stored. The next one will describe all sessions."""
        self._router.journal.on_store_failed()
        if self._taken_log is not None:
            self.log.entries.put_back(self._taken_log)

    def flush(self, result: TurnResult) -> None:
        """Write the buffer of every session that has something to send, at the end of a turn."""
        self._router.flush(result)
        if self._will_replicator.due:
            self._will_replicator.send()

    def on_synced(self, durable: int) -> None:
        """Acknowledge the publishes of turns up to `durable`, which are now synced to disk."""
        self._router.writes.on_synced(durable)

    # Other events of the node.

    def on_link(self, peer: str, *, up: bool) -> None:
        """Note that a link came up or went down. Neighbours take part in work queues, and replicate clients' wills."""
        self._router.shared_subscriptions.on_link(up=up)
        self._will_replicator.on_link(peer, up=up)

    def on_replaced(self, event: ValueReplaced) -> None:
        """Note that another device has replaced the retained value on the topic of a local client's will."""
        self._router.wills.on_replaced(event)

    def on_clock_set(self) -> None:
        """Note that the wall clock was set, as on a Raspberry Pi after each boot."""
        persistence.on_clock_set(self._router)

    def _on_clock_corrected(self, correction: Correction) -> None:
        self._router.ingress.report_early_expiry(correction)
        if correction.postponed_ms:
            persistence.postpone_expiries(self._router, correction.postponed_ms)

    def report_shared_messages(self) -> None:
        """Report which messages of shared subscriptions are done, before the links close."""
        self._router.shared_subscriptions.report()

    # Changes of users, certificates and rights.

    async def watch_users(self) -> None:
        """Watch the users file until cancelled, and apply its changes to the sessions."""
        if self._users_watcher is not None:
            await self._users_watcher.watch()

    def reload_users(self) -> None:
        """Read the users file even if it seems unchanged, and apply it to the sessions."""
        if self._users_watcher is not None:
            self._users_watcher.reload()

    def recheck_rights(self) -> None:
        """Apply the current users and topic rights to all sessions, subscriptions, backlogs and wills."""
        self._rights.check_identities()
        self._rights.check_topics()

    def recheck_certificates(self) -> None:
        """Recheck all certificates: disconnect invalid ones, and end the sessions and wills of revoked members."""
        if self._bundle_authenticator is not None:
            for peer in self._bundle_authenticator.revoked_devices():
                self._will_replicator.revoke(peer)
        self._rights.check_identities()

    # amqtt's port and plugins.

    def connection_at(self, connections: ConnectionTable, client: ClientHooks) -> Connection:
        """Return a new connection for one of amqtt's listeners."""
        return Connection(connections, self._router, self._authenticator, self._links, client)

    def take_amqtt_values(self) -> dict[str, bytes]:
        """Return the stored private values of amqtt's port by topic, once."""
        values, self._amqtt_values = self._amqtt_values, {}
        return values

    def publish_for_plugin(self, topic: str, payload: bytes, qos: int, retained: bool) -> None:  # noqa: FBT001 - a callback
        """Publish an amqtt plugin's message through the node, like any other message."""
        try:
            with suppress(OperationPending):  # a plugin gets no acknowledgement
                self._router.publisher.publish(None, topic, payload, qos, retained=retained)
        except Refused:
            self.counters.refused += 1
        self._router.ingress.request_flush()

    def _load_plugins(self, plugins: Mapping[str, Mapping[str, object]], limits: Limits) -> Plugins:
        from flockmq_broker.server.admission.plugins import Plugins  # noqa: PLC0415 - amqtt takes long to import

        return Plugins(plugins, self.publish_for_plugin, limits.plugin_answer_s, self.counters)

    # Sessions and subscriptions, for the node's features.

    @property
    def router(self) -> Router:
        """The router with all sessions and subscriptions, for session migration."""
        return self._router

    @property
    def wills(self) -> Wills:
        """The wills of the clients, and of the program that embeds this broker."""
        return self._router.wills

    @property
    def shared_subscriptions(self) -> SharedSubscriptions:
        """The shared subscriptions. Their members are clients, or the program that embeds this broker."""
        return self._router.shared_subscriptions

    @property
    def sessions(self) -> Mapping[str, Session]:
        """The sessions of all clients, by name."""
        return self._router.sessions

    def list_clients(self) -> list[ClientRow]:
        """Return this device's MQTT clients."""
        return list_clients(self.sessions.values())

    def writers_of(self, topic: str) -> list[str]:
        """Return this device's clients that have recently published on a topic."""
        return writers_of(self.sessions.values(), topic)

    def keep_membership(self, name: str, topic_filter: str) -> Callable[[], None]:
        """Let a shared subscription collect messages for a program, even while that program is not running.

        Returns the function to call when the program leaves.
        """
        return subscriptions.keep_membership(self._router, name, topic_filter)

    def log_cursor(self, name: str, filters: Iterable[str], keep_s: float) -> LogCursor:
        """Open a bridge's log cursor for valid filters, with a retention of `keep_s`. Call before `start`."""
        return self._router.log_cursor(CursorKind.BRIDGE, name, filters, keep_s)

    def keep_past(self, filters: Iterable[str], keep_s: float) -> None:
        """Log the messages that match valid filters for `$past/` subscriptions. Call before `start`."""
        self._router.keep_past(filters, keep_s)

    def send_confidential(self, topic: str, payload: bytes, age_ns: int = 0) -> None:
        """Send a message at QoS 0 to the clients that subscribe to exactly its topic, and may publish on `local/`.

        No viewer, wildcard, bridge or callback gets it. The ACL and the rules of amqtt's port apply as well. The
        message has the timestamp of the moment that it shows, `age_ns` ago.
        """
        router, targets = self._router, self._confidential_targets(topic)
        router.route(topic, payload, 0, properties=timestamp(age_ns), to=targets)
        router.ingress.request_flush()

    def count_confidential_clients(self, topic: str) -> int:
        """Return how many connected clients get what `send_confidential` sends on a topic."""
        return sum(
            session.output is not None for session, _, _ in self._confidential_targets(topic)
        )

    def _confidential_targets(self, topic: str) -> tuple[tuple[Session, int, tuple[int, ...]], ...]:
        router, port = self._router, self._router.topic_bridge
        return tuple(
            (session, qos, options)
            for session, qos, options in self.trie.match(topic)[0]
            if isinstance(session, Session)
            and topic in session.subscriptions
            and router.publisher.has_right(session, Right.LOCAL)
            and not (port is not None and port.hides(session, topic))
        )

    def watch_subscriptions(self, callback: Callable[[str], None]) -> None:
        """Call back with each filter to which a client subscribes."""
        self._router.on_subscribed = callback

    @property
    def site(self) -> str:
        """The only site whose topics are delivered from the mesh; empty for all. See `node/site_filter.py`."""
        return self._router.trie.site

    def set_site_filter(self, site: str) -> None:
        """Set the site filter: hide the mesh's messages on other sites' topics from clients and programs."""
        self._router.trie.set_site_filter(site)

    def filters_below(self, *levels: str) -> Iterator[str]:
        """Yield the filters of all clients that begin with these levels."""
        return self._router.trie.below(*levels)

    # Statistics and ports.

    def statistics(self) -> BrokerStatistics:
        """Return the current gauges, and a copy of the counters."""
        sessions = self._router.sessions
        at_amqtt = 0 if self.amqtt is None else self.amqtt.count_connections()
        return BrokerStatistics(
            connections=len(self._connections.open) + at_amqtt,
            clients=count_connected(sessions.values()),
            sessions=len(sessions),
            subscriptions=self.trie.count - self._router.cursor_filters,
            log=self._router.backlogs.statistics(sessions.values(), self._router.migration),
            counters=replace(self._router.counters),
            users=None if self._users is None else len(self._users),
            users_problem="" if self._users is None else self._users.problem,
            crowd=describe_common_prefix(sessions)
            if len(sessions) - self._router.connected_at_amqtt >= self._router.limits.sessions_max
            else "",
            filter_crowd=subscriptions.describe_full_trie(self._router),
        )

    @property
    def port(self) -> int:
        """The TCP port. Available after `start`."""
        return self.listeners.port

    @property
    def websocket_port(self) -> int:
        """The WebSocket port. Available after `start`, if there is such a listener."""
        return self.listeners.websocket_port

    @property
    def link_port(self) -> int:
        """The port that neighbours dial: the TLS port if there is one. Available after `start`."""
        return self.listeners.link_port

    @property
    def ports(self) -> frozenset[int]:
        """All ports on which the broker listens. Available after `start`."""
        at_amqtt = () if self.amqtt is None else self.amqtt.ports.values()
        return frozenset((*self.listeners.ports, *at_amqtt))

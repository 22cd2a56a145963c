"""`AmqttPart`: runs amqtt's own broker as a port of the device, and reports its problems.

amqtt has a thread of its own, since its plugins may block. Its clients are served by the device's one MQTT server
(`flockmq_broker/server/clients/amqtt_port/`). amqtt opens before the node starts and closes after it has stopped, so
that its plugins miss no event. Once they have admitted a client, a message changes thread only if a plugin listens to
it, or must decide about its topic.
"""

from __future__ import annotations

import asyncio
import errno
from typing import TYPE_CHECKING, Final

from amqtt.errors import BrokerError

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.text.names import short_hash
from flockmq_agent.core.config.tables.amqtt import EVERYTHING, PORT, STANDARD_PORT
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.fleet.network.embedded_amqtt.logs import PluginLog
from flockmq_agent.fleet.network.embedded_amqtt.settings import read_settings
from flockmq_broker.api.node import AmqttPort, ForwardingFilter, ForwardingRules
from flockmq_broker.api.runtime import LoopThread, error_text, get_logger, root_reason, time_limit
from flockmq_broker.api.security import Anonymous

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.brokers import Crossings
    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_broker.api.node import AmqttBroker, BrokerNode
    from flockmq_broker.api.security import UsersAt

logger = get_logger(__name__)

START_S: Final = 60.0
STOP_S: Final = 5.0
"""How long plugins may take to start, as with a database on a Pi, and to stop. Both are estimates."""
_LOGIN_RETRY_S: Final = 10.0
"""Interval at which a refused password is tried again. A plugin's database may have been away."""


def _filters(entries: Crossings) -> list[ForwardingFilter] | None:
    if entries is EVERYTHING:
        return None
    return [
        ForwardingFilter(entry.filter, entry.qos, entry.retain, entry.keep_s) for entry in entries
    ]


class AmqttPart(Part):
    """The amqtt broker of one device.

    Raises:
        FlockmqError: amqtt's configuration or the password cannot be used.
    """

    def __init__(self, config: Config, node: BrokerNode, users: UsersAt | None) -> None:
        assert config.amqtt is not None, "the device has checked it"
        self._table = table = config.amqtt
        self._device = config.device
        self._users = users
        self._settings = read_settings(table, config)
        self._own = config.broker
        self._rules = ForwardingRules(
            _filters(table.inward),
            _filters(table.outward),
            is_public=bool(self._settings.public),
            has_user=table.username is not None,
        )
        self._port = AmqttPort(
            node.clients,
            self._rules,
            f"amqtt-{short_hash(config.device)}",
            public=self._settings.public,
            messages_s=table.messages_s,
            is_guarded=table.guarded,
            has_moved_server=table.port is not None,
        )
        self._thread = LoopThread("amqtt")
        self._broker: AmqttBroker | None = None
        self._log: PluginLog | None = None
        self._server = node.clients
        self._unrenewed: dict[str, str] = {}
        """By listener: why the last reload could not renew its certificate."""
        self.ports = self._port.ports
        """The port of each listener, once amqtt is open."""

    async def open(self) -> None:
        """Load the plugins, and bind the listeners. Raises ConfigError."""
        if self._broker is not None:
            return
        await self._thread.start()
        try:
            async with time_limit(START_S):
                broker = await self._thread.call(self._load(asyncio.get_running_loop()))
                await self._port.examine(broker)
                self._check_public_listeners()
                await self._thread.call(self._start(broker))
                await self._port.attach(broker, self._table.username, self._settings.passwords)
                self._broker = broker
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            reason = error if isinstance(error, ConfigError) else root_reason(error)
            raise ConfigError(f"{self._settings.source}: amqtt cannot start: {reason}") from None
        finally:
            if self._broker is None:
                await self._port.close()
                self._end_thread()
        for name, port in self.ports.items():
            host = self._settings.addresses[name][0]
            logger.info("%s: amqtt listens on %s:%d", self._device, host, port)

    async def close(self) -> None:
        """Shut amqtt down. A plugin that does not respond is abandoned."""
        broker, self._broker = self._broker, None
        if broker is None:
            return
        await self._port.close()  # the node has done so, unless it never started
        try:
            async with time_limit(STOP_S):
                await self._thread.call(broker.shutdown())
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            logger.warning("amqtt did not stop cleanly: %s", root_reason(error))
        self._end_thread()

    def reload(self) -> None:
        """Read the certificates of the listeners again."""
        if self._broker is not None:
            self._unrenewed = self._broker.renew_certificates()
        for name, reason in self._unrenewed.items():
            logger.error("amqtt's listener %s keeps its old certificate: %s", name, reason)

    def runs(self) -> PartTasks:
        """Try the password of the device's user until the plugins accept it."""
        return {"amqtt": self._retry_login} if self._settings.passwords else {}

    async def _retry_login(self) -> None:
        user = self._port.user
        while user.is_refused or not user.is_decided:
            await asyncio.sleep(_LOGIN_RETRY_S)
            if self._broker is not None:
                await user.log_in()

    def problems(self) -> Iterable[ProblemFinding]:
        """Return the problems of amqtt. The server reports those of its clients."""
        broker, source = self._broker, self._settings.source
        if broker is None:
            return
        ports = ", ".join(map(str, self.ports.values()))
        if not (self._port.admits_strangers or self._own_port_checks_logins()):
            yield ProblemFinding(
                "amqtt_bypassed", "flockmq's own port bypasses amqtt's logins",
                f"the plugins in {source} check logins at port {ports}, but port {self._server.port} admits anybody",
                "add [users] to device.toml, or list the same plugin in plugins of [broker]", NOTE,
            )  # fmt: skip
        for name, reason in self._unrenewed.items():
            yield ProblemFinding(
                "amqtt_certificate", f"amqtt's listener {name} keeps its old certificate", reason,
                f"correct the files that {source} names, and send the device SIGHUP", about=name,
            )  # fmt: skip
        if self._port.user.is_refused:
            yield ProblemFinding(
                "amqtt_login", "nothing crosses between amqtt and the fleet",
                f"the plugins in {source} refuse the password of {self._table.username}",
                "correct username and password_file in [amqtt], or remove both",
            )  # fmt: skip
        if self._table.username is None and (denials := self._rules.denials):
            yield ProblemFinding(
                "amqtt_rights", "amqtt's plugins keep messages from crossing between amqtt and the fleet",
                f"the device has the rights of an anonymous client in {source}, which do not cover "
                f"{self._rules.last_denied[:80]!r}",
                "write a username in [amqtt] that may subscribe to and publish the topics that should be forwarded",
                times=denials,
            )  # fmt: skip
        if dropped := broker.events.dropped:
            yield ProblemFinding(
                "amqtt_events", "amqtt's plugins have missed events",
                f"{dropped} in all, since a plugin blocks or is too slow",
                f"check the plugins in {source}", NOTE, times=dropped,
            )  # fmt: skip

    def _own_port_checks_logins(self) -> bool:
        return self._users_limit_strangers() or self._server.has_login_plugin

    def _users_limit_strangers(self) -> bool:
        users = self._users
        if users is None:
            return False
        return (
            users.anonymous is not Anonymous.DEVICE or users.users.rules_for(None, "") is not None
        )

    def _end_thread(self) -> None:
        self._thread.stop()
        if self._log is not None:
            self._log.detach()

    def _check_public_listeners(self) -> None:
        public = self._settings.public
        if public and self._port.admits_strangers and not self._refuses_strangers():
            raise ConfigError(
                f"listener {public[0]} can be reached from other machines, and the plugins admit anybody; "
                "require a password or a certificate, or write plain_listen = true in [broker] if the network is closed"
            )

    def _refuses_strangers(self) -> bool:
        return self._users is not None and self._users.anonymous is Anonymous.REFUSED

    # In amqtt's thread.

    async def _load(self, node_loop: asyncio.AbstractEventLoop) -> AmqttBroker:
        self._log = PluginLog(self._table.log_level, self._settings.plugins)
        broker = self._port.make_broker(self._settings.broker, node_loop)
        self._log.attach()
        return broker

    async def _start(self, broker: AmqttBroker) -> None:
        assert self._log is not None, "`_load` has run"
        self._log.is_muted = True
        try:
            await broker.start()
        except BrokerError as error:
            raise self._listener_problem(error.__cause__) or error from None
        self._log.is_muted = False

    def _listener_problem(self, cause: object) -> ConfigError | None:
        closed = [address for address in self._settings.addresses if address not in self.ports]
        if not closed or not isinstance(cause, OSError):
            return None
        (host, port), key = self._settings.addresses[closed[0]], self._settings.key(closed[0])
        if cause.errno != errno.EADDRINUSE:
            return ConfigError(f"{key}: {host}:{port} cannot be used: {error_text(cause)}")
        remedy = f"stop the other program, or choose another port with {key}"
        if (self._table.port, self._own.port) == (STANDARD_PORT, PORT):
            remedy += f"; if [broker] has no port, also write port = {PORT} there, or that port moves to {port}"
        return ConfigError(f"port {port} of listener {closed[0]} is in use; {remedy}")

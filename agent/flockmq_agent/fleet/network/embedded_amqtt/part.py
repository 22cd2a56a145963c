"""`AmqttPart`: runs amqtt's own broker as a port of the device.

amqtt has a thread of its own, since its plugins may block. `broker.py` joins it to the node, whose side is
`flockmq_broker/server/clients/in_process/`. amqtt opens before the node starts and closes after it has stopped, so
that its sessions miss no message, and its clients get the commands' last fallbacks.
"""

from __future__ import annotations

import asyncio
import errno
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from amqtt.errors import BrokerError

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.payloads.problem import NOTE
from flockmq_agent.contract.text.names import short_hash
from flockmq_agent.core.parts.base import Part
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.fleet.network.embedded_amqtt.broker import FleetBroker
from flockmq_agent.fleet.network.embedded_amqtt.crossing import TopicFilters, admits_strangers
from flockmq_agent.fleet.network.embedded_amqtt.logs import LogLimit
from flockmq_agent.fleet.network.embedded_amqtt.node_link import NodeLink
from flockmq_agent.fleet.network.embedded_amqtt.roster import Roster
from flockmq_agent.fleet.network.embedded_amqtt.session_table import ABSENT_MAX
from flockmq_agent.fleet.network.embedded_amqtt.settings import read_settings
from flockmq_broker.api.node import InProcessClient, PortNotice
from flockmq_broker.api.runtime import LoopThread, error_text, get_logger, root_reason, start_task
from flockmq_broker.api.security import Anonymous

if TYPE_CHECKING:
    from collections.abc import Iterable

    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.parts.base import PartTasks
    from flockmq_broker.api.node import Node
    from flockmq_broker.api.security import UsersAt

__all__ = ["AmqttPart"]

logger = get_logger(__name__)

START_S: Final = 60.0
STOP_S: Final = 5.0
"""How long plugins may take to start, as with a database on a Pi, and to stop. Both are estimates."""
_FLUSH_S: Final = 0.5
"""How long the last messages may take to reach amqtt's clients. They normally need a millisecond."""
_FLUSH_POLL_S: Final = 0.005


class AmqttPart(Part):
    """The amqtt broker of one device.

    Raises:
        FlockmqError: amqtt's configuration or the password cannot be used.
    """

    def __init__(self, config: Config, node: Node, users: UsersAt | None) -> None:
        assert config.amqtt is not None, "the device has checked it"
        self._table = table = config.amqtt
        self._device = config.device
        self._users = users
        self._own_broker = node.clients
        self._settings = read_settings(table, config)
        self._filters = TopicFilters(table, is_public=bool(self._settings.public))
        keep_s = max((each.keep_s for each in table.outward), default=0.0)
        name = f"amqtt-{short_hash(config.device)}"  # as its backlog is stored
        self._client = InProcessClient(
            node.clients, name, self._filters.outward, table.messages_s, keep_s
        )
        self._thread = LoopThread("amqtt")
        self._broker: FleetBroker | None = None
        self._routing: asyncio.Task[None] | None = None
        self._log_limit: LogLimit | None = None
        self._admits_strangers = False
        self.ports: dict[str, int] = {}
        """The port of each listener, once amqtt is open."""

    async def open(self) -> None:
        """Load the plugins, and listen. Raises ConfigError."""
        if self._broker is not None:
            return
        await self._thread.start()
        try:
            async with asyncio.timeout(START_S):
                self._broker = await self._thread.call(self._open(NodeLink(self._client)))
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            reason = error if isinstance(error, ConfigError) else root_reason(error)
            raise ConfigError(f"{self._settings.source}: amqtt cannot start: {reason}") from None
        finally:
            if self._broker is None:
                self._end_thread()
        self._own_broker.guests = Roster(self._broker, self._thread)
        for each in self._table.outward:
            if each.retain or self._broker.has_message_plugin:  # these need no subscriber
                self._client.add_filter(each.filter)
        for name, port in self.ports.items():
            host = self._settings.addresses[name][0]
            logger.info("%s: amqtt listens on %s:%d", self._device, host, port)

    async def close(self) -> None:
        """Shut amqtt down. A plugin that does not respond is abandoned."""
        broker, self._broker = self._broker, None
        if broker is None:
            return
        self._own_broker.guests = None
        try:
            async with asyncio.timeout(STOP_S):
                await self._thread.call(self._close(broker))
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            logger.warning("amqtt did not stop cleanly: %s", root_reason(error))
        self._end_thread()

    def runs(self) -> PartTasks:
        """Exchange messages with amqtt."""
        return {"amqtt": self._run}

    async def _run(self) -> None:
        if self._broker is not None:
            own = self._own_broker
            # Only `port` can have moved flockmq's port. With a file, clients may be meant for amqtt's plugins.
            plain_port = 0 if self._table.port is None else own.port
            self._broker.own_ports = PortNotice(own.link_port, plain_port)
        await self._client.run()

    async def stop(self) -> None:
        """Take no more of amqtt's messages. It delivers the node's until `close`."""
        self._client.stop()

    def problems(self) -> Iterable[ProblemFinding]:
        """Return the problems of amqtt."""
        broker, source = self._broker, self._settings.source
        if broker is None:
            return
        if self._admits_strangers and self._users_limit_strangers():
            ports = ", ".join(map(str, self.ports.values()))
            yield ProblemFinding(
                "amqtt_open", "amqtt's port bypasses [users]",
                f"anybody who reaches port {ports} has the rights of a program on this device",
                "give amqtt a config_file with plugins that require a login, or remove [amqtt]",
            )  # fmt: skip
        if broker.user.is_refused:
            yield ProblemFinding(
                "amqtt_login", "nothing crosses between amqtt and the fleet",
                f"the plugins in {source} refuse the password of {self._table.username}",
                "correct username and password_file in [amqtt], or remove both",
            )  # fmt: skip
        if lost := broker.routing.lost:
            yield ProblemFinding(
                "amqtt_lost", "amqtt has dropped messages",
                f"{lost} in all, most recently {broker.routing.last_loss}",
                broker.routing.advice, NOTE, times=lost,
            )  # fmt: skip
        if evicted := broker.table.evicted:
            yield ProblemFinding(
                "amqtt_sessions", "amqtt has ended sessions of absent clients",
                f"{evicted} in all, since it keeps at most {ABSENT_MAX}",
                "give clients with changing ids a clean session", NOTE, times=evicted,
            )  # fmt: skip
        if failures := broker.rights.failures:
            yield ProblemFinding(
                "amqtt_plugin", "amqtt drops messages and subscriptions, since a topic plugin fails",
                broker.rights.last_failure, f"check the plugins in {source}", times=failures,
            )  # fmt: skip

    def _users_limit_strangers(self) -> bool:
        users = self._users
        if users is None:
            return False
        return (
            users.anonymous is not Anonymous.DEVICE or users.users.rules_for(None, "") is not None
        )

    def _end_thread(self) -> None:
        self._thread.stop()
        if self._log_limit is not None:
            self._log_limit.detach()

    # In amqtt's thread.

    async def _open(self, node: NodeLink) -> FleetBroker:
        settings, self._log_limit = self._settings, LogLimit()
        broker = FleetBroker(settings, node, self._filters, self._table.username)
        self._log_limit.attach()
        self._admits_strangers = await admits_strangers(broker.plugins_manager)
        if settings.public and self._admits_strangers:
            raise ConfigError(
                f"listener {settings.public[0]} can be reached from other machines, and the plugins admit anybody; "
                "require a password or a certificate, or write plain_listen = true in [broker] if the network is closed"
            )
        # Plugins may subscribe while they start, which needs this task.
        self._routing = start_task(broker.routing.deliver_forever(), "amqtt's routing")
        self._log_limit.is_muted = True
        try:
            await broker.start()
        except BrokerError as error:
            problem = self._listener_problem(broker, error.__cause__)
            await broker.close_connections()
            raise problem or error from None
        self._log_limit.is_muted = False
        await broker.user.identify()
        self.ports = broker.ports()
        broker.is_open.set()
        return broker

    def _listener_problem(self, broker: FleetBroker, cause: object) -> ConfigError | None:
        closed = [each for each in self._settings.addresses if each not in broker.ports()]
        if not closed or not isinstance(cause, OSError):
            return None
        host, port = self._settings.addresses[closed[0]]
        if cause.errno == errno.EADDRINUSE:
            key = "`bind` in amqtt's config_file" if self._table.config_file else "port in [amqtt]"
            return ConfigError(
                f"port {port} of listener {closed[0]} is in use; stop the other program, or choose another port "
                f"with {key}"
            )
        return ConfigError(f"listener {closed[0]} cannot use {host}:{port}: {error_text(cause)}")

    async def _close(self, broker: FleetBroker) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_FLUSH_S):
                quiet = 0  # one look could miss a batch that is between the threads
                while quiet < 2:
                    await asyncio.sleep(_FLUSH_POLL_S)
                    quiet = quiet + 1 if self._client.is_idle and not broker.has_unsent else 0
        await broker.close_connections()
        await broker.shutdown()
        if self._routing is not None:
            self._routing.cancel()

"""`EmbeddedAmqtt`: amqtt's own broker inside the device, joined to the mesh by an ordinary bridge.

amqtt runs in a thread of its own, since its plugins may block. The bridge is one of its clients, so all plugins see the
fleet's messages, and decide about the bridge as about anybody else. Only a device with `[amqtt]` imports this module.
"""

from __future__ import annotations

import asyncio
import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Final

import yaml
from amqtt.broker import DEFAULT_PORTS, Broker
from amqtt.contexts import BrokerConfig, ListenerType
from amqtt.session import Session

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_broker.api.errors import TextFileError
from flockmq_broker.api.runtime import LoopThread, get_logger, hide_secrets, read_text, root_reason

if TYPE_CHECKING:
    from flockmq_agent.core.config.device_config import Config
    from flockmq_agent.core.config.tables.amqtt import AmqttConfig

__all__ = ["EmbeddedAmqtt"]

logger = get_logger(__name__)

FILE_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of amqtt's configuration, which may have the ACL of a thousand users."""
START_S: Final = 60.0
STOP_S: Final = 5.0
"""How long plugins may take to start, as with a database on a Pi, and to stop. Both are estimates."""
_EVERYWHERE: Final = "0.0.0.0"  # noqa: S104 - the address is compared, not bound


class _Broker(Broker):  # type: ignore[misc]  # amqtt ships no types, so its base is Any
    """amqtt's broker with one correction, for which it has no plugin hook.

    amqtt 0.12 sends a connecting client the retained values for every client's filters, past its ACL. With the bridge's
    `#`, that is all values of the fleet, and meanwhile amqtt loses what a short-lived client publishes at QoS 0.
    """

    async def _publish_retained_messages_for_subscription(
        self, subscription: tuple[str, int], session: Session
    ) -> None:
        subscribers = self.subscriptions.get(subscription[0], ())
        if any(each.client_id == session.client_id for each, _ in subscribers):
            await super()._publish_retained_messages_for_subscription(subscription, session)


class EmbeddedAmqtt:
    """The amqtt broker of one device.

    Raises:
        FlockmqError: amqtt's configuration or the bridge's password cannot be used.
    """

    def __init__(self, table: AmqttConfig, config: Config) -> None:
        self._file = Path(table.config_file)
        self._thread = LoopThread("amqtt")
        self._broker: Broker | None = None
        self._config, addresses = _read(self._file)
        self._public = [
            name
            for name, (host, _) in addresses.items()
            if not is_loopback(host) and not config.broker.plain_listen
        ]
        self._check_listeners(addresses, config)
        bridge = table.bridge(config.device, *self._address_for_bridge(addresses))
        self.bridge = bridge.at(config.site, Path(config.state))._replace(is_embedded=True)

    async def start(self) -> None:
        """Load the plugins, and listen. Raises ConfigError."""
        if self._broker is not None:
            return
        await self._thread.start()
        try:
            async with asyncio.timeout(START_S):
                self._broker = await self._thread.call(self._start())
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            reason = error if isinstance(error, ConfigError) else root_reason(error)
            raise ConfigError(f"{self._file}: amqtt cannot start: {reason}") from None
        finally:
            if self._broker is None:
                self._thread.stop()

    async def stop(self) -> None:
        """Shut amqtt down. A plugin that does not respond is abandoned."""
        broker, self._broker = self._broker, None
        if broker is None:
            return
        try:
            async with asyncio.timeout(STOP_S):
                await self._thread.call(broker.shutdown())
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            logger.warning("amqtt did not stop cleanly: %s", root_reason(error))
        self._thread.stop()

    async def _start(self) -> Broker:
        broker = _Broker(self._config)
        if self._public and await _admits_strangers(broker):
            raise ConfigError(
                f"listener {self._public[0]} can be reached from other machines, and the plugins admit anybody; "
                "require a password or a certificate, or write plain_listen = true in [broker] if the network is closed"
            )
        await broker.start()
        return broker

    def _check_listeners(self, addresses: dict[str, tuple[str, int]], config: Config) -> None:
        taken = {port: key for key, (_, port) in config.listeners().items() if port}
        for name, (_, port) in addresses.items():
            where = f"{self._file}: listener {name}"
            if port in taken:
                raise ConfigError(f"{where} and {taken[port]} are both {port}; change one")
            if name in self._public and not self._config.listeners[name].ssl:
                raise ConfigError(
                    f"{where} can be reached from other machines, and is not encrypted; bind it to 127.0.0.1, give "
                    "it ssl, or write plain_listen = true in [broker] if the network is closed"
                )

    def _address_for_bridge(self, addresses: dict[str, tuple[str, int]]) -> tuple[str, int]:
        for name, (host, port) in addresses.items():
            listener = self._config.listeners[name]
            if listener.type == ListenerType.TCP and not listener.ssl and port:
                return "127.0.0.1" if host == _EVERYWHERE else host, port
        raise ConfigError(
            f"{self._file}: the device needs a listener of type tcp without ssl; "
            "make `default` one, with `bind: 127.0.0.1:1884`"
        )


def _read(path: Path) -> tuple[BrokerConfig, dict[str, tuple[str, int]]]:
    """Return amqtt's configuration, and the host and port of each listener. Raises ConfigError."""
    try:
        table = yaml.safe_load(read_text(path, "amqtt's configuration", bytes_max=FILE_BYTES_MAX))
    except OSError as error:
        raise ConfigError(
            f"amqtt's configuration {path} cannot be read: {error.strerror}"
        ) from None
    except TextFileError as error:
        raise ConfigError(str(error)) from None
    except (
        yaml.MarkedYAMLError
    ) as error:  # its text would quote the line, which may have a password
        raise ConfigError(f"{path}, line {error.problem_mark.line + 1}: {error.problem}") from None
    except yaml.YAMLError as error:
        raise ConfigError(f"{path}: {root_reason(error)}") from None
    listeners = table.get("listeners") if isinstance(table, dict) else None
    if not isinstance(listeners, dict) or "default" not in listeners:
        raise ConfigError(f"{path} needs `listeners:` with one that is named `default`")
    hide_secrets(table)
    split = Broker._split_bindaddr_port  # noqa: SLF001 - the check must read an address exactly as amqtt does
    addresses = {}
    try:
        config = BrokerConfig.from_dict(table)
        for name, listener in config.listeners.items():
            if listener.bind is not None and listener.type != ListenerType.EXTERNAL:
                host, port = split(listener.bind, DEFAULT_PORTS[listener.type])
                addresses[name] = host or _EVERYWHERE, port
    except Exception as error:  # noqa: BLE001 - amqtt passes on the errors of several libraries
        raise ConfigError(f"{path}: {root_reason(error)}") from None
    return config, addresses


async def _admits_strangers(broker: Broker) -> bool:
    """Return whether the plugins accept a client without a login, or with an invented one."""
    for login in (None, secrets.token_hex(8)):
        session = Session()
        session.client_id, session.username, session.password = "flockmq-check", login, login
        try:
            answers = await broker.plugins_manager.map_plugin_auth(session=session)
        except Exception as error:  # noqa: BLE001 - a plugin that needs its database does check logins
            logger.debug("amqtt's plugins cannot judge a login yet: %s", root_reason(error))
            continue
        if {bool(each) for each in answers.values() if each is not None} == {True}:
            return True
    return False

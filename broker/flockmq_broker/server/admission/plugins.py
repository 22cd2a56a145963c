"""Runs the plugins of `[broker]`: amqtt's plugins for authentication and topic access.

amqtt's plugin manager loads the configured plugins with their options, and starts and stops them.
`plugin_authorizer.py` asks them. flockmq handles listeners, sessions and messages itself.

Decides: which plugins are accepted. They run in their own thread and event loop, since they may block:
`FileAuthPlugin` takes 50 ms of CPU time per password.

Assumes: amqtt 0.12.x. This module is imported only if a plugin is configured, since amqtt adds an estimated half second
to the start on a Pi. On failure: `start` raises `PluginError`.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from types import SimpleNamespace
from typing import Any, Final

from amqtt.broker import BrokerContext
from amqtt.events import BrokerEvents, MQTTEvents
from amqtt.plugins.base import BaseAuthPlugin, BaseTopicPlugin
from amqtt.plugins.manager import PluginManager
from amqtt.utils import import_string

from flockmq_broker.base.errors import PluginError
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.loop_thread import LoopThread
from flockmq_broker.base.runtime.time_limits import time_limit
from flockmq_broker.base.values.redaction import hide_secrets, root_reason
from flockmq_broker.mqtt.client_packets import Connect
from flockmq_broker.server.admission.plugin_authorizer import PluginAuthorizer
from flockmq_broker.server.statistics import Counters

logger = get_logger(__name__)

Publish = Callable[[str, bytes, int, bool], None]
"""Callback with the arguments topic, payload, QoS and retain flag."""

_NAMESPACE: Final = "amqtt.broker.plugins"  # prefix of the plugins' loggers, as in amqtt's broker
_START_EVENTS: Final = (BrokerEvents.PRE_START, BrokerEvents.POST_START)
_STOP_EVENTS: Final = (BrokerEvents.PRE_SHUTDOWN, BrokerEvents.POST_SHUTDOWN)


class PluginClient:
    """Describes a client to plugins, with the attributes of amqtt's `Session` that they use.

    A `Session` would build a state machine (175 us) and three queues for every CONNECT.
    """

    def __init__(self, connect: Connect, transport: asyncio.Transport) -> None:
        peer = transport.get_extra_info("peername") or (None, None)
        self.client_id = connect.client_id
        self.clean_session = connect.clean
        self.username = connect.username
        # Plugins expect text. Bytes that are not UTF-8 are replaced, so they match no password and raise no error.
        self.password = (
            None if connect.password is None else connect.password.decode(errors="replace")
        )
        self.remote_address, self.remote_port = peer[0], peer[1]
        self.ssl_object = None  # plugins are never asked about TLS clients
        self.attributes: dict[str, Any] = {}
        self.is_anonymous = False


class _PluginContext(BrokerContext):  # type: ignore[misc]  # amqtt ships no types, so its base is Any
    """Gives plugins their options, and publishes through the node. Plugins see no sessions or retained messages."""

    def __init__(self, plugins: Mapping[str, Mapping[str, Any]], publish: Publish) -> None:
        super().__init__(SimpleNamespace(sessions={}, subscriptions={}, retained_messages={}))
        self.config = {"plugins": {path: dict(options) for path, options in plugins.items()}}
        hide_secrets(plugins)
        self._publish = publish

    async def broadcast_message(self, topic: str, data: bytes, qos: int | None = None) -> None:
        self._publish(topic, bytes(data), qos or 0, False)  # noqa: FBT003 - the callback is called by position

    async def retain_message(
        self, topic_name: str, data: bytes | bytearray | None, qos: int | None = None
    ) -> None:
        self._publish(topic_name, bytes(data or b""), qos or 0, True)  # noqa: FBT003 - the callback is called by position

    async def add_subscription(self, client_id: str, topic: str | None, qos: int | None) -> None:
        raise NotImplementedError(
            f"cannot subscribe {client_id} to {topic}: messages do not pass through amqtt"
        )


class Plugins:
    """The configured plugins of one device.

    Args:
        plugins: Options by the dotted path of the plugin's class, as in amqtt's own configuration.
        publish: Receives the plugins' messages, in the event loop that called `start`.
        answer_s: Timeout for a plugin's answer.
        counters: Count the plugins' failures.
    """

    authorizer: PluginAuthorizer
    """Available after `start`."""

    def __init__(
        self,
        plugins: Mapping[str, Mapping[str, Any]],
        publish: Publish,
        answer_s: float,
        counters: Counters,
    ) -> None:
        self._plugins = plugins
        self._publish = publish
        self._answer_s = answer_s
        self._thread = LoopThread("amqtt-plugins")
        self._manager: PluginManager | None = None
        self._counters = counters
        classes = check_plugins(plugins)
        self.authenticates = any(issubclass(one, BaseAuthPlugin) for one in classes)
        """Whether there is an authentication plugin."""
        self.checks_topics = any(issubclass(one, BaseTopicPlugin) for one in classes)
        """Whether there is a topic-access plugin."""

    async def start(self) -> None:
        """Load and start the plugins.

        Raises:
            PluginError: A plugin does not start, or its options are wrong.
        """
        main_loop = asyncio.get_running_loop()
        await self._thread.start()

        def publish(topic: str, payload: bytes, qos: int, retained: bool) -> None:  # noqa: FBT001 - the callback is called by position
            main_loop.call_soon_threadsafe(self._publish, topic, payload, qos, retained)

        async def start() -> PluginManager:
            manager = PluginManager(_NAMESPACE, _PluginContext(self._plugins, publish))
            for event in _START_EVENTS:
                await manager.fire_event(event, wait=True)
            return manager

        try:
            self._manager = await self._thread.call(start())
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            self._thread.stop()
            names = ", ".join(self._plugins)
            raise PluginError(f"{names}: amqtt cannot start it: {root_reason(error)}") from None
        self.authorizer = PluginAuthorizer(
            self._manager,
            self._thread.call,
            self._counters,
            login_s=self._answer_s,
            topic_s=self._answer_s,
        )

    async def close(self) -> None:
        """Stop the plugins. A plugin that does not respond is abandoned."""
        manager = self._manager
        if manager is None:
            return

        async def stop() -> None:
            for event in _STOP_EVENTS:
                await manager.fire_event(event, wait=True)
            await manager.close()

        try:
            async with time_limit(self._answer_s):
                await self._thread.call(stop())
        except Exception as error:  # noqa: BLE001 - a plugin may raise anything
            logger.warning("amqtt's plugins did not stop cleanly: %s", root_reason(error))
        self._manager = None
        self._thread.stop()

    @staticmethod
    def describe(connect: Connect, transport: asyncio.Transport) -> PluginClient:
        """Return the description of a connecting client that plugins receive."""
        return PluginClient(connect, transport)


def check_plugins(paths: Iterable[str]) -> list[type]:
    """Import the classes of plugins without starting them.

    Raises:
        PluginError: A plugin is missing, or of a kind that cannot work here.
    """
    return [_plugin_class(path) for path in paths]


def _plugin_class(path: str) -> type:
    """Import a plugin's class.

    Raises:
        PluginError: There is no such class, or messages would have to pass through amqtt for it.
    """
    try:
        imported: Any = import_string(path)
    except Exception as error:  # noqa: BLE001 - a module may raise anything
        raise PluginError(f"{path}: it cannot be imported: {root_reason(error)}") from None
    if not isinstance(imported, type) or not issubclass(imported, BaseAuthPlugin | BaseTopicPlugin):
        raise PluginError(
            f"{path}: not an authentication or topic-access plugin (BaseAuthPlugin, BaseTopicPlugin), and no other "
            "kind can work, since messages do not pass through amqtt; move it to [amqtt]"
        )
    for event in (*BrokerEvents, *MQTTEvents):
        if event not in (*_START_EVENTS, *_STOP_EVENTS) and hasattr(imported, f"on_{event}"):
            raise PluginError(
                f"{path}: it waits for the event {event}, which never comes, since messages do not pass through amqtt; "
                "move it to [amqtt]"
            )
    plugin_class: type = imported
    return plugin_class

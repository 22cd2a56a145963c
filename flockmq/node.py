"""A node of the mesh for Python programs: broker, links and store in one object."""

from __future__ import annotations

import asyncio
import os
import shutil
import tempfile
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, ClassVar, Final, cast
from weakref import finalize

import orjson

from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.contract.local_topics import WORLD_TOPIC
from flockmq_agent.core.config.addresses import is_loopback
from flockmq_agent.core.program_api.arguments import (
    check_name,
    check_neighbour,
    check_port,
    check_text,
)
from flockmq_agent.core.program_api.link_watch import LinkWatch
from flockmq_agent.core.program_api.messages import Will
from flockmq_agent.core.program_api.streams import MessageStreams
from flockmq_broker.api.errors import StoreFailed
from flockmq_broker.api.mqtt import client_packets as mqtt
from flockmq_broker.api.mqtt import first_level
from flockmq_broker.api.node import LINKS, Durability, Neighbour, RpcEndpoint, Store
from flockmq_broker.api.node import node as broker_node
from flockmq_broker.api.runtime import (
    Startable,
    cancel_and_wait,
    payload_bytes,
    start_task,
    timeout_ms,
    warn_not_started,
)
from flockmq_broker.api.security import CredentialUpdater, load_device_identity
from flockmq_broker.api.topics import CALL_DEADLINE_MS, check_topic_name

if TYPE_CHECKING:
    from collections.abc import Sequence

    from flockmq_agent.core.program_api.messages import MessageStream, QoS
    from flockmq_broker.api.node import RegisteredWill
    from flockmq_broker.api.runtime import Payload

__all__ = ["Node"]

_PROGRAM: Final = "@program"
"""The session name under which the program's will is held. An MQTT client with this id gets a different session name
(`AdmittedClient.session_name`)."""
_WILL_KEEP_ALIVE_S: Final = 10
"""Keep-alive of the will: neighbours publish it once the node has been unreachable for 1.5 times this long, which
leaves time for a restart. An estimate."""
_WILL_BYTES_MAX: Final = 16 * 1024
"""Maximum payload of the will. Neighbours do not replicate much longer wills (`wills/replicas.py`), so nobody would
publish them."""


_PUBLIC_NAMES: Final = frozenset(
    ("device", "dial", "link_port", "linked", "messages", "port", "publish", "retained_value", "start", "stop")
)  # fmt: skip
"""The attributes that `dir()` lists for programs. The others are internal."""

if TYPE_CHECKING:

    class _Base:
        """Stands in for the broker's node in editors and type checkers, so that they offer only the public API."""

        device: str

        @property
        def port(self) -> int:
            """The port for plain MQTT."""

        @property
        def link_port(self) -> int:
            """The port that neighbours dial: the one for TLS, if there is an identity."""

        def retained_value(self, topic: str) -> bytes | None:
            """Return a topic's retained payload; empty if it was deleted, None if there never was one."""

else:
    _Base = broker_node.BrokerNode


class Node(_Base, Startable):
    """A broker of the mesh in this process. MQTT clients connect to it, and neighbours link to it.

    Use it as `async with`, or call `start` and `stop`.

    Args:
        name: The node's id in the mesh: 1 to 32 of a-z, 0-9 and -. No two devices may share an id.
        host: Address that the broker listens on for plain MQTT.
        port: TCP port for plain MQTT; 0 picks a free one.
        state: State folder. Without one, nothing survives a restart.
        neighbours: The devices to link to.
        identity: Folder with this device's certificate, from `flockmq fleet enroll` or `flockmq fleet issue`. With it,
            all links use mutual TLS.
        tls_host: Address that the broker listens on for TLS links and remote clients; needs `identity`.
        tls_port: TCP port for TLS; 0 picks a free one.
        site: The site in flockmq's own topics. The default is the site in the certificate, or else `home`.
        plain_listen: Allow unencrypted connections with other machines. For closed networks only.
        will: Published if the program dies, or leaves `async with` by an exception; not after `stop`.

    Attributes:
        device: The node's name.
        port: The port for plain MQTT.
        link_port: The port that neighbours dial: the one for TLS, if there is an identity.

    Raises:
        ConfigError: A name or port is invalid, or other machines could connect without encryption.
        FlockmqError: The state folder or the identity cannot be used.
    """

    _DURABILITY: ClassVar[Durability] = Durability.POWER
    """Durability when a state folder is given. A temporary folder need not survive a power cut."""

    def __init__(
        self,
        name: str,
        *,
        host: str = "127.0.0.1",
        port: int = 1883,
        state: str | Path | None = None,
        neighbours: Sequence[Neighbour] = (),
        identity: str | Path | None = None,
        tls_host: str = "0.0.0.0",  # noqa: S104 - only members of the fleet get in
        tls_port: int = 8883,
        site: str = "",
        plain_listen: bool = False,
        will: Will | None = None,
    ) -> None:
        check_name(name)
        check_name(site or "home")
        check_text(host, "host")
        check_port(port)
        check_port(tls_port)
        neighbours = _checked_neighbours(neighbours, name)
        self._will = None if will is None else _checked_will(will)
        node = self._node = cast("broker_node.BrokerNode", self)
        dialled = [] if identity is not None else [neighbour.host for neighbour in neighbours]
        for address in (host, *dialled):
            if not (plain_listen or is_loopback(address)):
                raise ConfigError(
                    f"{address} is on the network, and the connection would not be encrypted; pass identity=, or "
                    "plain_listen=True on a closed network"
                )
        tls = None
        if identity is not None:
            tls = load_device_identity(name, Path(identity).expanduser(), tls_host, tls_port)
        self._temporary = _TemporaryFolder() if state is None else None
        folder = Path(self._temporary.name if self._temporary else state or "").expanduser()
        store = Store(folder)
        try:
            broker_node.BrokerNode.__init__(
                node,
                name,
                store,
                host=host,
                port=int(port),
                tls=tls,
                neighbours=neighbours,
                durability=Durability.PROCESS if state is None else self._DURABILITY,
            )
            self._credentials: CredentialUpdater | None = None
            if tls is not None:
                node.site_filter.site = site or tls.trust.certificate.site
                own = node.site_filter.site or "home"
                self._credentials = CredentialUpdater(node, tls.trust, own, tls.seals)
        except BaseException:
            store.close()  # the program may try again
            raise
        if state is None:
            node.settings.forbid_lag()
        self._starting = asyncio.Lock()
        self._is_started = False
        self._renewal: asyncio.Task[None] | None = None
        self._streams = MessageStreams(node)
        self._link_watch = LinkWatch(node)
        own_site = node.site_filter.site or site or "home"
        node.retained.show_current(partial(_minimal_world_report, name, own_site))
        RpcEndpoint(node, own_site)  # answers calls to unknown services with an error
        self._stopping: asyncio.Task[None] | None = None
        """The task that stops the node; None until `stop` is called."""
        self._registered_will: RegisteredWill | None = None
        """The will, once the node has started."""

    def __dir__(self) -> list[str]:
        return [name for name in super().__dir__() if name.startswith("_") or name in _PUBLIC_NAMES]

    async def start(self) -> None:
        """Open the listeners and dial the neighbours. Idempotent.

        Raises:
            ConfigError: The node has been stopped.
            PortInUse: Another program uses one of the ports.
            CannotListen: An address cannot be used for another reason.
        """
        if self._stopping is not None:
            raise ConfigError(f"{self.device} was stopped; create a new node to start it again")
        async with self._starting:
            if self._is_started:
                return
            await broker_node.BrokerNode.start(self._node)
            self._is_started = True
            wills = self._node.clients.wills
            # A previous run that was killed has left its will behind.
            wills.client_returned(_PROGRAM, same_session=False)
            if self._will is not None:
                self._registered_will = wills.register(
                    _PROGRAM, self.device, self._will, _WILL_KEEP_ALIVE_S
                )
        if self._credentials is not None:
            self._renewal = start_task(self._credentials.run(), f"{self.device} credentials")

    async def stop(self) -> None:
        """Close all connections and streams. Everything published before is stored. Idempotent."""
        if self._stopping is None:
            self._stopping = asyncio.create_task(self._stop())
        await asyncio.shield(self._stopping)  # every caller waits for the shutdown

    async def __aexit__(self, *error: object) -> None:
        if any(error):
            self._streams.abandon_work()
            if self._registered_will is not None:
                self._node.clients.wills.publish_now(self._registered_will)
        await self.stop()

    async def _stop(self) -> None:
        self._link_watch.close()
        self._streams.close()
        if self._registered_will is not None:
            self._node.clients.wills.discard(self._registered_will)
        await cancel_and_wait(self._renewal)
        await broker_node.BrokerNode.stop(self._node)
        if self._temporary is not None:
            self._temporary.cleanup()

    def dial(self, neighbour: Neighbour) -> None:
        """Keep a link to this neighbour up from now on.

        Raises:
            ConfigError: `neighbour` is not a valid `Neighbour`, or the node was stopped.
        """
        check_neighbour(neighbour, self.device, "dial was given")
        if self._node.has_stopped:
            raise ConfigError(f"{self.device} was stopped, so it cannot dial a neighbour")
        broker_node.BrokerNode.dial(self._node, neighbour)

    async def linked(self, neighbour: str, *, timeout: float | None = None) -> None:
        """Wait until there is a link to a neighbour, whichever side has dialled.

        Args:
            neighbour: The neighbour's name.
            timeout: Seconds to wait; None waits for ever.

        Raises:
            TimeoutError: The link did not come up in time. The message says why.
            ConfigError: The name is invalid, or the node was stopped.
        """
        if not self._is_started and self._stopping is None:
            warn_not_started(self.device, f"the link to {neighbour}")
        await self._link_watch.linked(neighbour, timeout)

    async def publish(
        self,
        topic: str,
        payload: Payload,
        *,
        qos: QoS = 0,
        retain: bool = False,
        timeout: float = CALL_DEADLINE_MS / 1000,
    ) -> int:
        """Publish a message, and return once it is stored.

        With a `state` folder, the message then survives a power cut. The method waits while a neighbour is still
        reading but far behind (back pressure), so a program that awaits each publish is never refused for that reason.
        Calls between devices are not stored: they are only in transit when the method returns, and are lost if this
        process exits. In a fleet with sensors or commands, a message at QoS 0 waits for no disk unless it is retained.

        Args:
            topic: A topic name.
            payload: Bytes and text are sent as they are, and anything else as JSON: dictionaries, lists, numbers.
            qos: 0, 1 or 2. flockmq's own topics always use their fixed QoS.
            retain: Whether later subscribers also receive the message.
            timeout: Seconds to keep trying to deliver a call.

        Returns:
            The message's hybrid logical clock.

        Raises:
            TooLong: The message is too long for its topic.
            Refused: Another limit is reached; try again later.
            PublishForbidden: No device would trust the message: it is a manifest that no operator has signed, or
                another device's status.
            StoreFailed: The disk could not be written.
            ValueError: The topic name or the QoS is invalid, or the payload contains NaN or infinity.
            TypeError: The payload is None, or cannot be written as JSON.
        """
        check_text(topic, "the topic")
        if not self._is_started and self._stopping is None:
            warn_not_started(self.device, f"the message on {topic}")
        return await broker_node.BrokerNode.publish(
            self._node,
            topic,
            payload,
            qos=qos,
            retained=retain,
            deadline_ms=timeout_ms(timeout),
        )

    def messages(self, topic_filter: str, *, session: str = "") -> MessageStream:
        """Return the messages that match an MQTT topic filter: retained values first, then each as it arrives.

        With `$share/{name}/{filter}` the program joins a work queue, in which each message goes to one member. A
        message counts as done at the end of its `async with` block. Without such a block, it counts as done when the
        program asks for the next message, closes the stream or stops the node. If the program fails before then, or
        drops the stream, another member receives the message.

        Args:
            topic_filter: An MQTT topic filter, or a work queue.
            session: A name that makes the work queue membership persistent: the queue then also collects messages while
                the program is not running, for up to a week. Needs a state folder.

        Raises:
            ValueError: The topic filter or the session name is invalid, or a session is given without a work queue.
                Filters below `$past/` are refused: only MQTT clients get past messages.
            Refused: There are too many subscriptions.
        """
        return self._streams.messages(topic_filter, session)


def _minimal_world_report(
    device: str, site: str, topic_filter: str
) -> list[tuple[str, bytes, int]]:
    """Return the world report that `flockmq.connect` requests. A plain node has no world, so it lists no devices."""
    if topic_filter != WORLD_TOPIC:
        return []
    return [(WORLD_TOPIC, orjson.dumps({"device": device, "site": site, "devices": {}}), 1)]


def _checked_will(will: Will) -> mqtt.Will:
    """Validate a will, and convert it to the broker's type.

    Raises:
        ValueError: The topic or the QoS is invalid, or the payload is too long.
        TypeError: The payload is None, or cannot be written as JSON.
    """
    argument: object = will
    if not isinstance(argument, Will):
        raise TypeError(f"will is {will!r:.80}; write flockmq.Will(topic, payload)")
    check_text(will.topic, "the will's topic")
    check_topic_name(will.topic)
    if first_level(will.topic) == LINKS:
        raise ValueError(f"{will.topic!r} is for links between devices; choose another topic")
    if will.qos not in {0, 1, 2}:
        raise ValueError(f"QoS must be 0, 1 or 2, not {will.qos!r}")
    payload = payload_bytes(will.payload)
    if len(payload) > _WILL_BYTES_MAX:
        raise ValueError(f"a will may have at most {_WILL_BYTES_MAX} bytes, not {len(payload)}")
    return mqtt.Will(will.topic, payload, will.qos, will.retained)


class _TemporaryFolder:
    """A folder that is deleted by `cleanup` or at exit, but never by a forked child of its process."""

    def __init__(self) -> None:
        try:
            self.name = tempfile.mkdtemp(prefix="flockmq-")
        except OSError as error:
            raise StoreFailed(
                f"no temporary folder can be created: {error.strerror}; free some space, or pass another folder as "
                "state"
            ) from None
        self.cleanup = finalize(self, _delete_folder, self.name, os.getpid())


def _delete_folder(name: str, process: int) -> None:
    if os.getpid() == process:
        shutil.rmtree(name, ignore_errors=True)


def _checked_neighbours(neighbours: object, device: str) -> list[Neighbour]:
    """Validate a device's neighbours and return them as a list, or raise ConfigError."""
    if isinstance(neighbours, Neighbour | str) or not isinstance(neighbours, Iterable):
        raise ConfigError(
            f"neighbours is {neighbours!r}; write a list: [flockmq.Neighbour(name, host, port)]"
        )
    listed = list(neighbours)
    for neighbour in listed:
        check_neighbour(neighbour, device, "neighbours has")
    return listed

"""A gateway's MQTT connection to the backbone: the I/O layer that executes the commands of `gateway/protocol.py`.

The connection uses MQTT 3.1.1, which all brokers support, with a clean session. All messages use QoS 0: nothing is lost
while a connection lasts, and the full state is resent on the next connection. QoS 1 would add nothing, but costs a
nats-server cluster a replicated consumer for each subscription, which the cluster cannot create during a leader
election.

If the broker is unreachable or rejects the connection, the gateway reconnects with jittered back-off, and `flockmq
status` shows the reason. The site keeps working without the backbone.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from itertools import count
from typing import TYPE_CHECKING, Final

import msgspec

from flockmq.features.sites.gateway.importer import DeviceDelivery
from flockmq.features.sites.gateway.mesh_view import MeshView
from flockmq.features.sites.gateway.model_rollout import VersionImporter
from flockmq.features.sites.gateway.outbox import SiteMessage
from flockmq.features.sites.gateway.protocol import (
    AdmitSigned,
    Command,
    Gateway,
    Publish,
    PublishAnnouncement,
    Subscribe,
    Synchronise,
    Unsubscribe,
)
from flockmq.features.sites.gateway.rate_limit import IngressLimit
from flockmq.features.sites.remote_subscriptions import READINGS_SERVICE, SERVICE
from flockmq.models.publishing.site_rollout import FILES_PREFIX
from flockmq_agent.core.signed_documents.conflicts import are_concurrent, superseded_topic_of
from flockmq_agent.core.signed_documents.resigning import is_signed_again
from flockmq_broker.api.errors import FlockmqError, MalformedPacket, Refused
from flockmq_broker.api.mqtt import (
    FAILURE,
    KEEP_ALIVE_S,
    STABLE_S_MIN,
    UNSENT_HIGH_BYTES,
    BrokerRefusedError,
    connect,
    packets,
    reconnect_forever,
)
from flockmq_broker.api.node import AnnouncementTopics, BridgeStatistics, expiry_ms
from flockmq_broker.api.runtime import HostLookup, error_text, get_logger, start_task
from flockmq_broker.api.security import needs_signature, validity_of
from flockmq_broker.api.topics import classify, delivery_policy, is_publishable

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from random import Random

    from flockmq_agent.core.config.tables.brokers import BackboneSettings
    from flockmq_agent.core.parts.local_device import LocalDevice
    from flockmq_agent.world.reducer import World
    from flockmq_broker.api.mqtt import Client
    from flockmq_broker.api.node import RpcEndpoint
    from flockmq_broker.api.security import CredentialUpdater
    from flockmq_broker.api.topics import Delivered

logger = get_logger(__name__)

TICK_S: Final = 0.1
"""Interval of `Gateway.tick`. A failover between gateways may be delayed by up to this interval."""
READINGS_MS: Final = 1_000
"""Deadline for delivering a remote site's readings through the mesh. Most sensors have a newer reading by then. The
value is an estimate, not measured."""
SUSPECT_S: Final = 10.0
"""How long the broker is suspected of refusing this device after a short-lived connection. Longer than the back-off and
the next connection together."""
UNSENT_BYTES_MAX: Final = 2 * UNSENT_HIGH_BYTES
"""Limit of the connection's unsent bytes, which bounds how long an urgent message waits behind others."""
PACKET_IDS: Final = 65_535


class BackboneConnection:
    """Connects this device to the backbone as a gateway.

    Args:
        at: The broker's address and options.
        local_device: This device.
        world: The device's state of its own site.
        calls: Used to deliver imported messages to other devices.
        random: Source of jitter.
        credentials: Verifies signed messages; None if the fleet has no identities, in which case no message from the
            backbone is admitted into the mesh.
    """

    def __init__(
        self,
        at: BackboneSettings,
        local_device: LocalDevice,
        world: World,
        calls: RpcEndpoint,
        random: Random,
        credentials: CredentialUpdater | None = None,
    ) -> None:
        self._at = at
        self._node = node = local_device.node
        self._site = local_device.site
        self._calls = calls
        self._credentials = credentials
        self._unsigned = 0
        self._version_importer = VersionImporter(node, self._listen)
        self._versions: dict[str, tuple[bytes, asyncio.Task[None]]] = {}
        """By topic: the newest manifest being imported, and the task that fetches its files."""
        self._random = random
        self._address = at.address
        self._lookup = HostLookup(at.address.host, at.address.port)
        self._election_topics = AnnouncementTopics(local_device.site, node.device, at.name)
        self._gateway = Gateway(
            node.device,
            local_device.site,
            MeshView(local_device, world, self._revoked),
            f"{node.device}-{node.incarnation:x}",
            bytes_s_max=at.bytes_s_max,
            now_ns=time.monotonic_ns(),
        )
        self._client: Client | None = None
        """None while disconnected."""
        self._ingress = IngressLimit()
        self._packet_ids = count()
        self._required_packet_id = 0
        """Packet id of the required subscription to this site's own topics."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._last_failure = "not tried yet"
        self._silent_s = 0.0
        """See `Client.silent_s`, for the last connection."""
        self._suspect_until_s = 0.0
        """Until this time, the broker is suspected of refusing this device's publishes."""
        self._sent = self._received = 0
        self._expiring: set[str] = set()
        """The retained topics that may leave the site, and have had a value with an expiry."""
        node.subscribe(self._on_delivered, prefixes=("flock/",))

    async def run(self) -> None:
        """Keep the connection and the gateway running until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._tick_forever(), name=f"{self._node.device} gateway")
            await reconnect_forever(self._run_connection, self._random)

    def leave(self) -> None:
        """Let another gateway take over, and disconnect. Call it before the node stops."""
        self._execute(self._gateway.leave())
        for task in self._tasks:
            task.cancel()
        if self._client is not None:
            self._client.disconnect()
            self._client = None

    def statistics(self) -> BridgeStatistics:
        """Return the state and counters, like those of other bridges."""
        gateway = self._gateway
        state = "active" if gateway.is_exchanging else "standby"
        if gateway.conflicting_gateway:
            state = "namesake"
        counters = {
            "out": self._sent,
            "in": self._received,
            "out_skipped": gateway.exporter.skipped,
            "in_ignored": gateway.exporter.invalid,
            "in_forbidden": self._unsigned,
        }
        return BridgeStatistics(
            name=self._at.name,
            address=str(self._lookup),
            state=state if self._client is not None else "away",
            last_failure=self._failure(),
            knows_bridges=False,
            waiting=0,
            counters={name: number for name, number in counters.items() if number},
            mqtt="3.1.1" if self._client is not None else "",
            silent_s=self._silent_s if self._client is None else 0.0,
        )

    def _failure(self) -> str:
        """Return why this gateway cannot exchange messages; empty if there is no problem."""
        if wrong := self._wrong_certificate():
            return wrong
        if conflicting_gateway := self._gateway.conflicting_gateway:
            return (
                f"another mesh has this site's name, with the gateway {conflicting_gateway}; "
                "if that is yours, link it with "
                f"{self._node.device}, else rename one of the sites"
            )
        return self._last_failure

    def _wrong_certificate(self) -> str:
        """Return why a broker that authorises sites by certificate refuses this device's publishes, or ""."""
        device, site = self._node.device, self._site
        if not self._at.by_certificate or self._credentials is None:
            return ""
        certified = self._credentials.certified_site
        if certified not in {"", site}:
            return f"the certificate of {device} is for site {certified}, but its device.toml says {site}; correct one"
        if certified or asyncio.get_running_loop().time() >= self._suspect_until_s:
            return ""
        return (
            f"the certificate of {device} specifies no site, so the broker refuses what it publishes; run "
            f"`flockmq fleet renew {device} --site {site}`"
        )

    def _revoked(self) -> frozenset[str]:
        return frozenset() if self._credentials is None else self._credentials.revoked_devices

    # Connection.

    async def _run_connection(self) -> None:
        """Connect, and return when the attempt has failed or the connection has closed."""
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        try:
            client = await self._connect()
            await client.closed
            self._log_failure(client.failure)
            was_refused = True
        except (OSError, ValueError, OverflowError) as error:
            self._address = self._address.after(error)
            self._log_failure(error_text(error))
            was_refused = isinstance(error, BrokerRefusedError)
        if was_refused and loop.time() - started_s < STABLE_S_MIN:
            self._suspect_until_s = loop.time() + SUSPECT_S

    async def _connect(self) -> Client:
        address = self._address
        if self._node.device in self._revoked():
            raise ConnectionRefusedError("this device's certificate is revoked")
        client_id = f"flockmq-{self._site}_{self._node.device}"  # unique, as ids never contain "_"
        # Make the client id unguessable, or even a viewer could reuse it and disconnect this gateway.
        if self._at.by_certificate:
            client_id += f"_{secrets.token_hex(8)}"
        packet = packets.encode_connect(
            client_id,
            KEEP_ALIVE_S,
            username=address.username,
            password=address.password,
        )
        client = await connect(self._lookup, address.tls, packet, self, address.timers)
        if not client.closed.done():
            self._client, self._last_failure = client, ""
            fields = client.certificate()
            if fields and self._credentials is not None and self._at.by_certificate:
                self._credentials.set_backbone_validity(validity_of(fields))
            logger.info("%s: connected to the backbone at %s", self._node.device, self._lookup)
            self._gateway.connected(time.monotonic_ns())
            self._run_commands()
        return client

    def _log_failure(self, reason: str) -> None:
        if reason != self._last_failure:
            self._last_failure = reason
            text = "%s: not connected to the backbone at %s: %s"
            logger.info(text, self._node.device, self._lookup, reason)

    async def _tick_forever(self) -> None:
        while True:
            self._ingress.tick()
            if self._client is not None and self._node.device in self._revoked():
                self._client.close("this device's certificate is revoked")
            if self._client is not None and not self._is_behind(self._client):
                self._client.pause(paused=False)
            self._gateway.tick(time.monotonic_ns())
            self._delete_expired()
            self._run_commands()
            await asyncio.sleep(TICK_S)

    def _delete_expired(self) -> None:
        """Export a deletion for each value that has expired, since an expiry does not cross the backbone."""
        for topic in [each for each in self._expiring if not self._node.retained_value(each)]:
            self._expiring.remove(topic)
            self._gateway.on_mesh(topic, b"", time.monotonic_ns(), self._node.retained.clock(topic))

    # Called by the connection (`Handler`).

    def packet(self, kind: int, flags: int, body: bytes) -> None:
        """Handle a packet from the broker."""
        if self._client is not None and self._is_behind(self._client):
            return
        if kind == packets.PUBLISH:
            started_ns = time.monotonic_ns()
            self._on_publish(flags, body, started_ns)
            self._ingress.count(len(body), time.monotonic_ns() - started_ns)
            if self._ingress.is_full and self._client is not None:
                self._client.pause(paused=True)
        elif kind == packets.SUBACK and any(code >= FAILURE for code in body[2:]):
            reason = "the broker rejects a subscription; see its access rules"
            if packets.parse_packet_id(body[:2]) != self._required_packet_id:
                logger.warning("%s: subscribing to remote sites: %s", self._node.device, reason)
            elif self._client is not None:
                self._client.close(reason)
        elif kind not in {packets.SUBACK, packets.UNSUBACK, packets.OVERSIZED}:
            raise MalformedPacket(f"a packet of type {kind}")

    def _is_behind(self, client: Client) -> bool:
        """Close the connection if this device has stalled, as its messages are stale. Return True if closed."""
        is_behind = self._gateway.is_behind(time.monotonic_ns())
        if is_behind:
            client.close("this device was stalled for several seconds")
        return is_behind

    def _on_publish(self, flags: int, body: bytes, now_ns: int) -> None:
        try:
            topic, payload, _ = packets.parse_publish(flags, body)
        except packets.OversizedPublishError:
            return
        if topic.startswith(FILES_PREFIX):
            self._version_importer.on_chunk(SiteMessage(topic, payload))
        elif is_publishable(topic):
            self._received += 1
            self._gateway.on_backbone(SiteMessage(topic, payload), now_ns)
            self._run_commands()

    def writable(self) -> None:
        """Resume sending after the connection's write buffer has drained."""
        self._run_commands()

    def lost(self) -> None:
        """Handle the loss of the connection."""
        if self._client is not None:
            self._silent_s = self._client.silent_s
        self._client = None
        self._gateway.disconnected(time.monotonic_ns())
        self._run_commands()

    # Messages from the mesh.

    def _on_delivered(self, batch: list[Delivered]) -> None:
        now_ns = time.monotonic_ns()
        for message in batch:
            expires = message.retained and expiry_ms(message.properties)
            if expires and not classify(message.topic).stays_in_site:
                self._expiring.add(message.topic)
            if message.rebuild and not message.is_new_value:
                continue
            if not self._election_topics.include(message.topic):
                clock = message.clock if message.retained else 0
                self._gateway.on_mesh(message.topic, message.payload, now_ns, clock)
            elif message.origin == message.topic.split("/")[4]:
                self._gateway.on_announcement(message.origin, message.payload, now_ns)
        self._run_commands()

    # Executing the gateway's commands.

    def _run_commands(self) -> None:
        client = self._client
        capacity_bytes = 0 if client is None else UNSENT_BYTES_MAX - client.unsent_bytes
        self._execute(self._gateway.take(time.monotonic_ns(), capacity_bytes))
        if client is not None:
            client.is_idle = self._gateway.is_idle

    def _execute(self, commands: list[Command]) -> None:
        data = []
        for command in commands:
            match command:
                case Publish(message, retained):
                    publish = packets.encode_publish
                    data.append(publish(message.topic, message.payload, retained=retained))
                case Subscribe(filters, needed):
                    packet_id = self._packet_id()
                    if needed:
                        self._required_packet_id = packet_id
                    pairs = [(topic_filter, 0) for topic_filter in filters]
                    data.append(packets.encode_subscribe(packet_id, pairs))
                case Unsubscribe(filters):
                    data.append(packets.encode_unsubscribe(self._packet_id(), filters))
                case DeviceDelivery(device, messages):
                    self._start(self._deliver(device, messages), f"messages for {device}")
                case PublishAnnouncement(payload):
                    self._publish_announcement(payload)
                case AdmitSigned(message):
                    self._enter(message)
                case Synchronise():
                    assert self._client is not None, "only a connected gateway wants this"
                    self._client.write(b"".join(data))
                    data.clear()
                    self._start(self._synchronise(self._client), "backbone's answer")
        if data and self._client is not None:
            self._sent += len(data)
            self._client.write(b"".join(data))

    def _packet_id(self) -> int:
        return next(self._packet_ids) % PACKET_IDS + 1

    def _publish_announcement(self, payload: bytes) -> None:
        try:
            self._node.publish_nowait(self._election_topics.own, payload)
        except Refused as error:
            logger.debug("%s: a claim was not published: %s", self._node.device, error)

    def _enter(self, message: SiteMessage) -> None:
        """Admit a message from the backbone into the mesh if an operator or the fleet's authority signed it."""
        topic, payload, _ = message
        if payload == self._node.retained_value(topic):
            return
        if self._credentials is None:
            self._unsigned += 1
        elif needs_signature(topic):
            if not self._credentials.is_signed(topic, payload):
                self._unsigned += 1
                return
            retained = self._node.retained_value(topic) or b""
            if is_signed_again(retained, payload):
                self._publish(topic, payload)
                return
            importing, fetching = self._versions.get(topic, (b"", None))
            is_newer = _rank(topic, importing) > max(_rank(topic, retained), _rank(topic, payload))
            # The signature is checked again because the operator may have been revoked since.
            if is_newer and self._credentials.is_signed(topic, importing):
                retained = importing
            if _rank(topic, retained) >= _rank(topic, payload):
                if are_concurrent(topic, retained, payload):
                    self._publish(superseded_topic_of(topic), payload)
                return
            if classify(topic).name != "model":
                self._publish(topic, payload)
                return
            if fetching is not None:
                fetching.cancel()
            fetching = self._start(self._version_importer.adopt(message), f"version on {topic}")
            self._versions[topic] = payload, fetching
        else:
            try:
                self._unsigned += not self._credentials.take_from_backbone(topic, payload)
            except Refused as error:  # the next connection delivers it again
                logger.warning("%s: backbone message not published: %s", self._node.device, error)

    def _publish(self, topic: str, payload: bytes) -> None:
        """Publish an operator's signed document in the mesh."""
        try:
            self._node.publish_nowait(topic, payload)
        except Refused as error:  # the next connection delivers it again
            logger.warning("%s: backbone message not published: %s", self._node.device, error)

    def _listen(self, topic_filter: str, start: bool) -> None:  # noqa: FBT001 - the callback is called by position
        """Subscribe to a filter at the backbone, or unsubscribe."""
        self._execute([Subscribe([topic_filter]) if start else Unsubscribe([topic_filter])])

    def _start(self, coroutine: Coroutine[None, None, None], name: str) -> asyncio.Task[None]:
        task = start_task(coroutine, f"{self._node.device} {name}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _synchronise(self, client: Client) -> None:
        try:
            await client.wait_for_replies()
        except ConnectionError:
            return
        if client is self._client:
            self._gateway.synchronised(time.monotonic_ns())
            self._run_commands()

    async def _deliver(self, device: str, messages: list[SiteMessage]) -> None:
        """Deliver imported messages to a local device.

        A batch of only readings is not confirmed, because the next readings replace lost ones.
        """
        arrived = True
        try:
            body = msgspec.msgpack.encode(messages)
            if all(message.is_best_effort for message in messages):
                self._calls.tell(device, READINGS_SERVICE, body, deadline_ms=READINGS_MS)
            else:
                await self._calls.call(device, SERVICE, body, binary=True, repeatable=True)
        except FlockmqError as error:
            logger.debug("%s: %s", self._node.device, error)
            arrived = False
        self._gateway.importer.on_delivery_result(device, time.monotonic_ns(), arrived=arrived)
        self._run_commands()


def _rank(topic: str, payload: bytes) -> int:
    """Return the counter of a signed document."""
    return delivery_policy(topic, payload, 1, True).rank  # noqa: FBT003 - `delivery_policy` takes its arguments by position

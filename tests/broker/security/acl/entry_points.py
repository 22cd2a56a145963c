"""The doors of a device, and a client of each kind that comes through them."""

import asyncio
import contextlib
import json
import time
from collections import Counter
from types import SimpleNamespace
from typing import NamedTuple

from flockmq.features.http.page.requests import PageRequests
from flockmq.features.inference_server.errors import InferenceErrorCode, InferenceRefusedError
from flockmq.features.inference_server.http_routes import InferenceRoutes
from flockmq.features.learning.page import LabelRoutes
from flockmq_agent.core.config.device_config import HttpConfig
from flockmq_agent.world.reducer import World
from flockmq_broker.mqtt import packets
from flockmq_broker.mqtt.reason_codes import NOT_AUTHORIZED
from flockmq_broker.security.acl.rights import ClientKind, Right
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users.passwords import hash_password
from flockmq_broker.security.users.users_file import Anonymous, Users, UsersAt
from flockmq_broker.topics.device_topics import is_operation
from tests.broker.node.fleet import start
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.broker.server.clients.client5 import Client5, publish5
from tests.features.http.servers import ServerAtPort, ask, login
from tests.support.users import written

PASSWORD = "secret"


class Way(NamedTuple):
    """One way in which a kind of client comes in: with a certificate, as a user, or without any name."""

    kind: ClientKind
    certificate: str = ""
    role: Role = Role.DEVICE
    user: str = ""

    def __str__(self):
        return f"{self.kind.name.lower()} {self.certificate or self.user or 'anonymous'}"


WAYS = (
    Way(ClientKind.ALONE),
    Way(ClientKind.PROGRAM),
    Way(ClientKind.PROGRAM, user="lamp"),
    Way(ClientKind.PROGRAM, "a"),
    Way(ClientKind.OPERATOR, user="otto"),
    Way(ClientKind.OPERATOR, "desk", Role.OPERATOR),
    Way(ClientKind.DEVICE, "b"),
    Way(ClientKind.DEVICE, "operator"),
    Way(ClientKind.VIEWER, user="eve"),
    Way(ClientKind.VIEWER, user="a"),
    Way(ClientKind.VIEWER, user="operator"),
    Way(ClientKind.VIEWER, "device", Role.VIEWER),
)
"""Some have the name of another kind, or of the device itself."""
ROLES = {"lamp": "device", "otto": "operator", "eve": "viewer", "a": "viewer", "operator": "viewer"}


class NoModels:
    """Takes requests to infer, and has no model."""

    def __init__(self):
        self.refused = Counter()

    async def infer(self, *_):
        raise InferenceRefusedError(InferenceErrorCode.UNKNOWN, "no model")


class Doors:
    """A device `a` with all its listeners; `secured` is one of a fleet with identities and users."""

    def __init__(self, directory, *, secured):
        self.directory, self.secured = directory, secured
        self.options, self.contexts = {}, {}
        if secured:
            self.fleet = FleetIdentities(directory, now_ms=time.time_ns() // 1_000_000)
            stored = hash_password(PASSWORD.encode())
            lines = (f"{name} {role} {stored}" for name, role in ROLES.items())
            users = Users(written(directory / "users", *lines))
            self.options = {"tls": self.fleet.tls("a"), "users": UsersAt(users, Anonymous.DEVICE)}

    @contextlib.asynccontextmanager
    async def open(self):
        """Open them."""
        self.node = await start("a", self.directory, **self.options)
        self.servers = []
        learning = SimpleNamespace(learner=SimpleNamespace(report=dict))
        context = SimpleNamespace(parts=SimpleNamespace(require=lambda _: learning))
        try:
            for host in ("127.0.0.1", "0.0.0.0")[: 1 + self.secured]:
                journal = SimpleNamespace(add=lambda *_: None)
                parts = (
                    PageRequests(self.node, World("home", "a"), None, None, journal, {}).add_to,
                    LabelRoutes(context).routes,
                    InferenceRoutes(NoModels()).add_to,
                )
                server = ServerAtPort(HttpConfig(host=host, port=0), self.node, parts)
                await server.start()
                self.servers.append(server)
            yield self
        finally:
            for server in self.servers:
                await server.stop()
            await self.node.stop()

    def context(self, way):
        if way.certificate and way not in self.contexts:
            self.contexts[way] = client_context(self.fleet, way.certificate, way.role)
        return self.contexts.get(way)

    # MQTT.

    @contextlib.asynccontextmanager
    async def client(self, way, **options):
        """Connect an MQTT client."""
        context = self.context(way)
        port = self.node.link_port if context else self.node.port
        name = "localhost" if context else None
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=context, server_hostname=name
        )
        client = Client5(reader, writer)
        credentials = (way.user, PASSWORD.encode()) if way.user else None
        try:
            assert (await client.connect("c", login=credentials, **options))[1] == 0
            yield client
        finally:
            writer.transport.abort()

    async def publish(self, way, topics, block=None):
        """Publish on topics. Returns those that are accepted."""
        accepted = set()
        async with self.client(way) as client:
            for number, topic in enumerate(topics, 1):
                client.send(publish5(topic, b"{}", 1, packet_id=number, block=block))
                body = await client.expect(packets.PUBACK)
                if body[2:3] != bytes((NOT_AUTHORIZED,)):
                    accepted.add(topic)
        return accepted

    async def leave_wills(self, way, topics, block=None):
        """Connect with wills on topics. Returns those that are accepted."""
        accepted = set()
        for topic in topics:
            before = self.refusals()
            async with self.client(way, will=(topic, b"{}", 1, False), will_block=block):
                if self.refusals() == before:
                    accepted.add(topic)
        return accepted

    def refusals(self):
        """Return how many publishes of clients were refused."""
        counters = self.node.statistics().broker.counters
        return counters.forbidden + counters.ignored

    # HTTP.

    async def ask(self, way, path, method, question=None):
        """Send a request. Returns the status of the answer."""
        context = self.context(way)
        body = b"" if question is None else json.dumps(question).encode()
        headers = login(way.user, PASSWORD) if way.user else {}
        server = self.servers[bool(context)]
        return (await ask(server, path, method, ssl=context, body=body, headers=headers)).status

    async def publish_on_page(self, way, topics):
        """Publish on topics as the page does. Returns those that are accepted."""
        accepted = set()
        for topic in topics:
            question = {"topic": topic, "payload": "{}"}
            status = await self.ask(way, "/page/publish", "POST", question)
            passed = 400 if is_operation(topic) else 204  # this node has no agent, and says so
            assert status in {passed, 403}, (topic, status)
            if status == passed:
                accepted.add(topic)
        return accepted

    async def rights_on_page(self, way):
        """Return which other rights the HTTP server grants."""
        asked = {
            Right.READ: await self.ask(way, "/page/labels", "POST"),
            Right.INFER: await self.ask(way, "/v2/models/x/infer", "POST", {"inputs": []}),
            Right.MANAGE: await self.ask(way, "/page/teach", "POST", "malformed"),
        }
        return {right for right, status in asked.items() if status != 403}

"""Files of a version at the broker where sites meet, also if the command that puts them there is interrupted."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from flockmq.models.publishing.site_rollout import FILES_PREFIX, publish_to_sites
from flockmq_agent.contract.errors import NoDevice
from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import Variant
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import Role
from flockmq_broker.topics.topic_names import topic_matcher
from tests.agent.models.manifests import manifest
from tests.broker.security.identity.fleet import FleetIdentities

OLD, NEW = (kind * 50_000 for kind in (b"old", b"new"))


class Broker:
    """Retains messages, and can end the connection after some parts of files."""

    def __init__(self, directory):
        self.identity = FleetIdentities(directory, now_ms=wall_ms()).join("desk", Role.OPERATOR)
        self.retained = {"flock/v1/town/summary": b"{}"}
        self.parts_left = 10_000

    @asynccontextmanager
    async def connect(self):
        yield Connection(self)

    def version(self, data, name="forecast"):
        """Publish a version with this file."""
        content = digests_of(data)
        draft = manifest(name=name, variants=(Variant(kind=Kind.TFLITE, content=content),))
        package = SimpleNamespace(folder=None, read_content={content.sha256: data}.get)
        asyncio.run(publish_to_sites(self, package, draft, ["all"], days=1))

    def file(self, data):
        """Return a file as a gateway puts it together, which may lack parts."""
        topic = f"{FILES_PREFIX}{digests_of(data).sha256}/"
        parts = {each.removeprefix(topic): part for each, part in self.retained.items()}
        return b"".join(parts.get(str(index), b"") for index in range(digests_of(data).count))


class Connection:
    def __init__(self, broker):
        self.broker = broker
        self.filters = []
        self.messages = self
        self.arrived = []

    def __aiter__(self):
        return self

    async def __anext__(self):
        return self.arrived.pop(0)

    async def subscribe(self, topic_filter):
        self.filters.append(topic_matcher(topic_filter))
        for topic, payload in self.broker.retained.items():
            if self.filters[-1](topic):
                self.arrived.append(SimpleNamespace(topic=topic, payload=payload))

    async def publish(self, topic, payload, *, retained=False):
        if topic.startswith(FILES_PREFIX):
            self.broker.parts_left -= 1
            if self.broker.parts_left < 0:
                raise NoDevice("the connection has ended")
        if retained and payload:
            self.broker.retained[topic] = payload
        elif retained:
            self.broker.retained.pop(topic, None)
        if any(matches(topic) for matches in self.filters):
            self.arrived.append(SimpleNamespace(topic=topic, payload=payload))


@pytest.fixture
def broker(tmp_path):
    return Broker(tmp_path)


def test_next_command_completes_an_interrupted_upload(broker):
    broker.parts_left = 2
    with pytest.raises(NoDevice):
        broker.version(NEW)
    assert broker.file(NEW) != NEW
    broker.parts_left = 10_000
    broker.version(NEW)
    assert broker.file(NEW) == NEW


@pytest.mark.slow
def test_file_that_was_half_deleted_is_put_there_again(broker):
    broker.version(OLD)
    broker.parts_left = digests_of(NEW).count + 1
    with pytest.raises(NoDevice):
        broker.version(NEW)
    assert len(broker.file(OLD)) not in {0, len(OLD)}
    broker.parts_left = 10_000
    broker.version(OLD)
    assert (broker.file(OLD), broker.file(NEW)) == (OLD, b"")


@pytest.mark.slow
def test_file_of_another_model_stays(broker):
    broker.version(OLD)
    broker.version(OLD, name="other")
    broker.version(NEW)
    assert (broker.file(OLD), broker.file(NEW)) == (OLD, NEW)


@pytest.mark.slow
def test_nothing_is_sent_twice(broker):
    broker.version(NEW)
    broker.parts_left = 0
    broker.version(NEW)
    assert broker.file(NEW) == NEW

"""Renewed certificates and revocation lists reach all devices over the mesh, also one that was offline."""

import asyncio
import contextlib
import shutil
from types import SimpleNamespace

import pytest

from flockmq_broker.base.errors import SecretUnusable
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.security.identity.limits import DAY_MS, LIFE_DAYS
from flockmq_broker.security.identity.member import WallClockReading
from flockmq_broker.server.links.link import Neighbour
from flockmq_broker.services.credentials import CredentialUpdater, pem_payload
from flockmq_broker.storage.store.state_store import Store
from flockmq_broker.topics.topic_names import certificate_topic, revocation_topic
from tests.broker.node.fleet import established
from tests.broker.security.identity.fleet import T_MS, FleetIdentities
from tests.support.waiting import until

REVOCATION = revocation_topic(site="home", fleet="town")


class Member:
    """A node with its `Trust` and `CredentialUpdater`, whose clock shows the fleet's time."""

    def __init__(self, fleet, name, directory):
        self.fleet, self.name, self.directory = fleet, name, directory
        self.tls = fleet.tls(name)
        self.trust = self.tls.trust
        self.task = None

    async def start(self):
        store = Store(self.directory / f"{self.name}.state")
        self.node = BrokerNode(self.name, store, port=0, tls=self.tls, seed=1)
        self.credentials = CredentialUpdater(self.node, self.trust, "home")
        self.trust.clock = lambda: WallClockReading(self.fleet.now_ms, synchronised=True)
        await self.node.start()
        self.task = asyncio.ensure_future(self.credentials.run())

    async def stop(self):
        if self.task is not None:
            self.task.cancel()
            await asyncio.gather(self.task, return_exceptions=True)
            await self.node.stop()
            self.task = None

    def dial(self, other):
        self.node.dial(Neighbour(other.node.device, "127.0.0.1", other.node.link_port))

    @property
    def statistics(self):
        return self.trust.statistics()


@contextlib.asynccontextmanager
async def running(*members):
    try:
        for member in members:
            await member.start()
        yield
    finally:
        for member in members:
            await member.stop()


async def linked(one, other):
    one.dial(other)
    await until(
        lambda: (
            other.node.device in established(one.node)
            and one.node.device in established(other.node)
        ),
        "a link",
    )


@pytest.fixture
def fleet(tmp_path):
    return FleetIdentities(tmp_path)


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_renewed_certificate_is_applied(fleet, tmp_path):
    """Links made with the old certificate stay."""
    a, b = Member(fleet, "a", tmp_path), Member(fleet, "b", tmp_path)
    before = a.trust.certificate
    pem = fleet.renew("a", T_MS + DAY_MS)

    async with running(a, b):
        await linked(a, b)
        topic = certificate_topic(site="home", device="a")
        await b.node.publish(topic, pem_payload(pem))
        await until(lambda: a.trust.certificate != before, "the new one")
        assert established(a.node) == {"b"}
    assert a.trust.certificate.not_after_ms == before.not_after_ms + DAY_MS
    assert fleet.trust("a").certificate == a.trust.certificate  # also after a restart


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_invalid_certificate_changes_nothing(fleet, tmp_path):
    (tmp_path / "x").mkdir()
    other = FleetIdentities(tmp_path / "x")
    fleet.join("b")
    a = Member(fleet, "a", tmp_path)
    before = a.trust.certificate
    bad = [
        other.join("a") / "own.pem",  # of another fleet, with another key
        fleet.directory / "b" / "own.pem",  # of another device
    ]
    payloads = [pem_payload(path.read_bytes()) for path in bad]
    payloads += [b"nonsense", b'{"pem":"nonsense"}', b'{"pem":"\\ud800"}', b"[]", b"\xff"]
    payloads += [b'{"more":' + b"[" * 100_000]

    async with running(a):
        for payload in payloads:
            await a.node.publish(certificate_topic(site="home", device="a"), payload)
    assert a.trust.certificate == before
    assert a.credentials.refused == len(payloads)
    assert fleet.trust("a").certificate == before


@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "error"),
    [
        ("write_file", SecretUnusable("the disk is full")),
        ("read_authority", FileNotFoundError(2, "No such file or directory")),
    ],
)
@pytest.mark.event_loop("uvloop")
async def test_certificate_is_stored_once_the_identity_folder_can_be_used(
    fleet, tmp_path, monkeypatch, function, error
):
    """A full disk does not keep it from being used before."""
    monkeypatch.setattr("flockmq_broker.services.credentials.CHECK_S", 0.01)
    a = Member(fleet, "a", tmp_path)
    before = a.trust.certificate
    pem = fleet.renew("a", T_MS + DAY_MS)

    def fail(*_, **__):
        raise error

    async with running(a):
        with monkeypatch.context() as patch:
            patch.setattr(f"flockmq_broker.security.trust.{function}", fail)
            await a.node.publish(certificate_topic(site="home", device="a"), pem_payload(pem))
            await until(lambda: a.credentials.refused, "the failure")
            assert (a.trust.certificate != before) == (function == "write_file")
        await until(lambda: fleet.trust("a").certificate != before, "the new certificate")
        assert a.trust.certificate != before


def test_certificates_after_the_renewed_one_are_not_stored(fleet):
    """The device would send them with each handshake."""
    own = fleet.join("a") / "own.pem"
    others = (fleet.join("b") / "own.pem").read_bytes() * 10
    renewed = fleet.renew("a", T_MS + DAY_MS)
    assert fleet.trust("a").adopt_certificate(renewed + others)
    assert own.read_bytes() == renewed


def test_older_certificate_is_not_applied(fleet, tmp_path):
    old = (fleet.join("a") / "own.pem").read_bytes()
    trust = fleet.trust("a")
    assert trust.adopt_certificate(fleet.renew("a", T_MS + DAY_MS))
    assert not trust.adopt_certificate(old)
    assert trust.certificate.not_after_ms == T_MS + (LIFE_DAYS + 1) * DAY_MS


def test_certificate_of_a_replaced_device_is_ignored(fleet):
    """It stays on the topic of the device that has its name now, but belongs to another key."""
    old = (fleet.join("a") / "own.pem").read_bytes()
    fleet.revoke("a")
    shutil.rmtree(fleet.directory / "a")
    fleet.join("a", at_ms=T_MS + DAY_MS)
    assert not fleet.trust("a").adopt_certificate(old)


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_revoked_device_is_disconnected_by_all_neighbours(fleet, tmp_path):
    a, b, c = (Member(fleet, name, tmp_path) for name in "abc")

    async with running(a, b, c):
        await linked(a, b)
        await linked(b, c)
        await a.node.publish(REVOCATION, pem_payload(fleet.revoke("c")))
        await until(lambda: b.statistics.revoked == 1, "the list")
        await until(lambda: not established(c.node), "c to be alone")
        assert established(b.node) == {"a"}


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_device_that_was_offline_receives_revocations(fleet, tmp_path):
    a, b = Member(fleet, "a", tmp_path), Member(fleet, "b", tmp_path)
    fleet.join("c")

    async with running(a):
        await a.node.publish(REVOCATION, pem_payload(fleet.revoke("c")))
        await b.start()
        try:
            await linked(b, a)
            await until(lambda: b.statistics.revoked == 1, "the list")
        finally:
            await b.stop()
    assert fleet.trust("b").statistics().revocations == 1  # after a restart


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_newest_revocation_list_is_published_again(fleet, tmp_path, monkeypatch):
    """Anything else on the topic is replaced by the newest list."""
    monkeypatch.setattr("flockmq_broker.services.credentials.CHECK_S", 0.01)
    a, b = Member(fleet, "a", tmp_path), Member(fleet, "b", tmp_path)
    fleet.join("c")
    fleet.join("d")
    first, second = fleet.revoke("c"), fleet.revoke("d")

    async with running(a, b):
        await linked(a, b)
        await a.node.publish(REVOCATION, pem_payload(second))
        await until(lambda: b.statistics.revoked == 2, "the list")
        for payload in (pem_payload(first), b"nonsense", b'{"more":' + b"[" * 100_000, b""):
            await b.node.publish(REVOCATION, payload)
            await until(
                lambda: (
                    a.node.retained_value(REVOCATION)
                    == b.node.retained_value(REVOCATION)
                    == pem_payload(second)
                ),
                "the newest list",
            )
        assert a.statistics.revoked == b.statistics.revoked == 2


async def test_certificates_of_signers_are_read_once_and_one_at_a_time(fleet):
    """Those of 1,000 devices take a quarter of a second, or some on a Pi, and the event loop must go on."""
    topics = {name: certificate_topic(site="home", device=name) for name in "abc"}
    retained = {topic: pem_payload(name.encode()) for name, topic in topics.items()}
    read, this_turn = [], []

    class Signers:
        valid_until_ms = None

        def names(self):
            return list(topics)

        def renew(self, pem):
            assert not this_turn, "the event loop goes on between two"
            this_turn.append(pem)
            asyncio.get_running_loop().call_soon(this_turn.clear)
            read.append(pem)

    node = SimpleNamespace(device="a", subscribe=lambda *_, **__: None, retained_value=retained.get)
    seals = SimpleNamespace(adopt_key=None, signers=Signers())
    credentials = CredentialUpdater(node, fleet.tls("a").trust, "home", seals)

    for _ in range(2):
        await credentials._adopt_signers()
    assert read == [b"b", b"c"], "its own is applied elsewhere"
    retained[topics["c"]] = pem_payload(b"renewed")
    await credentials._adopt_signers()
    assert read == [b"b", b"c", b"renewed"]


@pytest.mark.event_loop("uvloop")
async def test_neighbours_clocks_count_only_if_the_own_is_behind_the_newest_certificate(
    fleet, tmp_path
):
    a = Member(fleet, "a", tmp_path)
    signed_ms = a.trust.certificate.not_before_ms
    for wall_ms, expected_ms in ((0, signed_ms), (T_MS + DAY_MS, T_MS + DAY_MS)):
        a.trust.clock = lambda wall_ms=wall_ms: WallClockReading(wall_ms, synchronised=True)
        assert a.trust.moment() == (expected_ms, wall_ms > 0)

    async def story():
        async with running(a):
            a.node.clock = lambda: (T_MS + 20 * DAY_MS) << 16
            times = []
            for wall_ms in (0, signed_ms - 1, signed_ms, T_MS + DAY_MS):
                a.trust.clock = lambda wall_ms=wall_ms: WallClockReading(
                    wall_ms, synchronised=False
                )
                times.append(a.trust.moment().now_ms)
            return times

    later_ms = T_MS + 20 * DAY_MS
    assert await story() == [later_ms, later_ms, signed_ms, T_MS + DAY_MS]


@pytest.mark.slow
async def test_reload_takes_a_renewed_certificate_from_the_folder_and_no_other(tmp_path, caplog):
    fleet = FleetIdentities(tmp_path)
    member, path = Member(fleet, "a", tmp_path), tmp_path / "a" / "own.pem"
    await member.start()
    try:
        first = member.trust.certificate
        for content in (b"half a file", (fleet.join("b") / "own.pem").read_bytes()):
            path.write_bytes(content)
            member.credentials.reload()
            assert member.trust.certificate == first
        assert caplog.text.count("keeps its certificate") == 2
        path.write_bytes(fleet.renew("a", T_MS + DAY_MS))
        member.credentials.reload()
        assert member.trust.certificate.not_after_ms > first.not_after_ms
    finally:
        await member.stop()

"""The table of rights at the brokers where sites meet, with exactly the files of `flockmq fleet backbone`."""

import asyncio
import ssl

import aiomqtt
import pytest

from flockmq_broker.security.acl.rights import RIGHTS, ClientKind, Right
from tests.broker.optional.bridge.brokers import needs_mosquitto, needs_nats
from tests.features.sites.certified import broker, issue
from tests.support.waiting import DEADLINE_S

MEMBERS = {
    "north-till-1": (ClientKind.DEVICE, "north"),
    "south-till-1": (ClientKind.DEVICE, "south"),
    "desk": (ClientKind.OPERATOR, ""),
    "eve": (ClientKind.VIEWER, ""),
    "west": (ClientKind.VIEWER, ""),  # a device without a site only reads, whatever its name
    "early": (ClientKind.VIEWER, ""),  # also one from before there were sites
}
"""By folder: the kind of a member, and its site."""
OF_SITE = ("summary", "sensor/till-1/gas", "alert/gas/till-1/x", "revocation/shops")
SIGNED = ("model/x", "fleet-key/shops")
PLACES = ("north", "south", "west", "early", "viewer", "device")
"""Sites, and what other members are called there."""
ALL = [
    *(f"flock/v1/north/{name}" for name in (*OF_SITE, *SIGNED, "lamp")),
    *(f"flock/v1/{place}/sensor/till-1/gas" for place in PLACES[1:]),
    *(f"flock/v1/all/wanted-by/{place}/x" for place in PLACES),
]


def allowed(kind, site):
    """Return the topics on which a member may publish."""
    if Right.SITES in RIGHTS[kind]:
        return {*ALL}
    if Right.SITE not in RIGHTS[kind]:
        return set()
    own = {f"flock/v1/{site}/{name}" for name in OF_SITE} | {f"flock/v1/all/wanted-by/{site}/x"}
    return own & {*ALL}


def login(folder):
    """Return how a member logs in."""
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default from Python 3.13 on
    context.load_cert_chain(folder / "own.pem", folder / "own.key")
    return context


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    "kind",
    [pytest.param("mosquitto", marks=needs_mosquitto), pytest.param("nats", marks=needs_nats)],
)
def test_members_publish_where_sites_meet_what_the_table_allows(tmp_path, monkeypatch, call, kind):
    monkeypatch.chdir(tmp_path)
    issue(call, {"": ["early"], "north": ["till-1"], "south": ["till-1"]}, nats=int(kind == "nats"))
    for name, role in (("desk", "operator"), ("eve", "viewer"), ("west", "device")):
        assert call("fleet", "issue", name, "--role", role, "--out", name)[0] == 0

    async def publish(port, name, *topics):
        """Publish each topic on a connection of its own, since Mosquitto 2.0.11 ends it where it refuses one."""
        for topic in topics:
            try:
                async with connection(port, name) as client:
                    await client.publish(topic, name, qos=1)
            except aiomqtt.MqttError:
                return False
        return True

    def connection(port, name):
        return aiomqtt.Client("127.0.0.1", port, tls_context=login(tmp_path / name))

    async def story():
        heard = {name: set() for name in MEMBERS}
        async with broker(kind, tmp_path / "backbone") as port, asyncio.timeout(DEADLINE_S):
            while not await publish(port, "desk", "flock/v1/all/begin"):
                await asyncio.sleep(0.02)  # the broker has just been started
            async with connection(port, "desk") as listener:
                await listener.subscribe("flock/v1/#", qos=1)
                for name in MEMBERS:
                    await publish(port, name, *ALL)
                await publish(port, "desk", "flock/v1/all/end")
                async for message in listener.messages:
                    if str(message.topic) == "flock/v1/all/end":
                        return heard
                    heard[message.payload.decode()].add(str(message.topic))
        raise AssertionError("the connection has ended")

    heard = asyncio.run(story())
    assert heard == {name: allowed(*member) for name, member in MEMBERS.items()}

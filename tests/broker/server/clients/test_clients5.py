"""Clients in common use with their default settings, in MQTT 3.1.1 and 5, at one device and at two linked ones."""

import asyncio
import json
import shutil
import subprocess
from contextlib import contextmanager
from itertools import product
from pathlib import Path

import aiomqtt
import paho.mqtt.client as paho
import pytest
from paho.mqtt.subscribeoptions import SubscribeOptions

from flockmq_broker.mqtt.limits import MESSAGE_BYTES_MAX
from flockmq_broker.security.users.passwords import hash_password
from flockmq_broker.security.users.users_file import Users, UsersAt
from flockmq_broker.server.clients.sessions import session_expiry
from tests.broker.optional.bridge.brokers import Foreign, needs_mosquitto
from tests.broker.server.clients.background import Place, serving
from tests.broker.server.clients.harness import program
from tests.broker.server.clients.paho_client import PahoClient, paho_client, properties, values
from tests.support.users import written
from tests.support.waiting import DEADLINE_S

BOTH = {"MQTT 3.1.1": paho.MQTTv311, "MQTT 5": paho.MQTTv5}
PASSED_ON = {
    "PayloadFormatIndicator": 1,
    "ContentType": "text/plain",
    "ResponseTopic": "answers",
    "CorrelationData": b"\0\xff",
    "UserProperty": [("k", "v"), ("a", ""), ("k", "v")],
}

MQTTJS = Path(__file__).parent / "mqttjs"
needs_mqttjs = pytest.mark.skipif(
    shutil.which("node") is None or not (MQTTJS / "node_modules" / "mqtt4").is_dir(),
    reason="MQTT.js is missing: apt install nodejs npm; npm install --prefix tests/broker/server/clients/mqttjs",
)


@pytest.fixture(params=["a", "ab"], ids=["one device", "two linked devices"])
def places(request, tmp_path):
    """The two places where clients connect: the same device, or two linked ones."""
    with serving(tmp_path, request.param) as found:
        yield found[0], found[-1]


@pytest.fixture
def place(tmp_path):
    with serving(tmp_path, "a") as found:
        yield found[0]


def said_by(*command: str | Path) -> object:
    """Run a client's program, and return its output, parsed as JSON."""
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def port_of(place: Place, transport: str) -> int:
    return place.port if transport == "tcp" else place.websocket_port


@pytest.mark.parametrize("transport", ["tcp", "websockets"])
@pytest.mark.parametrize("version", BOTH.values(), ids=BOTH)
def test_paho_at_every_qos(places, version, transport):
    here, there = (port_of(place, transport) for place in places)
    options = {"protocol": version, "transport": transport}
    with paho_client(here, **options) as publisher, paho_client(there, **options) as subscriber:
        for qos in (0, 1, 2):
            granted = ["Granted QoS 0", "Granted QoS 1", "Granted QoS 2"][qos]
            assert subscriber.subscribe(f"q{qos}/#", qos) == [granted]
            for published in (0, 1, 2):
                assert publisher.publish(f"q{qos}/x", b"%d" % published, published) == "Success"
                got = subscriber.message()
                expected = (f"q{qos}/x", b"%d" % published, min(qos, published), False)
                assert (got.topic, got.payload, got.qos, got.retain) == expected


def test_paho_passes_properties_between_versions(places):
    here, there = (place.port for place in places)
    with (
        paho_client(here, protocol=paho.MQTTv5) as new,
        paho_client(there, protocol=paho.MQTTv5) as other,
        paho_client(there) as old,
    ):
        other.subscribe("t", 1)
        old.subscribe("t", 1)
        sent = properties("PUBLISH", MessageExpiryInterval=1_000, **PASSED_ON)
        new.publish("t", "new", 1, retain=True, properties=sent)
        got = values(other.message().properties)
        assert 900 <= got.pop("MessageExpiryInterval") <= 1_000
        assert got == PASSED_ON
        assert old.message().payload == b"new"
        old.publish("t", "old", 1)
        got = other.message()
        assert (got.payload, values(got.properties)) == (b"old", {})
        new.publish("kept", "new", 1, retain=True, properties=sent)
        other.subscribe("kept", 1)
        got = other.message()
        assert got.payload == b"new"
        assert values(got.properties).items() >= PASSED_ON.items()


@pytest.mark.parametrize("transport", ["tcp", "websockets"])
def test_paho_request_is_answered_at_its_response_topic(places, transport):
    here, there = (port_of(place, transport) for place in places)
    options = {"protocol": paho.MQTTv5, "transport": transport}
    asker = PahoClient(**options)
    wants = properties("CONNECT", RequestResponseInformation=1)
    topic = asker.connect(here, properties=wants)[2]["ResponseInformation"]
    with paho_client(there, **options) as responder:
        asker.subscribe(topic, 1)
        responder.subscribe("lamp/state/get", 1)
        for number in (b"\0first", b"\xffsecond"):
            asked = properties("PUBLISH", ResponseTopic=topic, CorrelationData=number)
            asker.publish("lamp/state/get", b"", 1, properties=asked)
            request = responder.message().properties
            answered = properties("PUBLISH", CorrelationData=request.CorrelationData)
            responder.publish(request.ResponseTopic, b"on", 1, properties=answered)
            answer = asker.message()
            assert (answer.topic, answer.payload) == (topic, b"on")
            assert values(answer.properties) == {"CorrelationData": number}
    asker.close()


def test_paho_session_stays_for_its_expiry_interval(place, monkeypatch):
    monkeypatch.setattr(session_expiry, "SECOND_S", 0.01)

    def connect(expiry_s):
        client = PahoClient("stays", protocol=paho.MQTTv5)
        wants = properties("CONNECT", SessionExpiryInterval=expiry_s)
        return client, client.connect(place.port, clean_start=False, properties=wants)[0]

    one, present = connect(60_000)
    assert not present
    one.subscribe("t", 1)
    one.close()
    with paho_client(place.port, protocol=paho.MQTTv5) as publisher:
        publisher.publish("t", "meanwhile", 1)
    one, present = connect(1)
    assert present
    assert one.message().payload == b"meanwhile"
    one.close()
    place.until(lambda broker: broker.sessions == 0, "the end of the session")
    one, present = connect(1)
    assert not present
    one.close()


def test_paho_session_and_its_messages_survive_a_restart_of_the_device(tmp_path):
    wants = {"clean_start": False, "properties": properties("CONNECT", SessionExpiryInterval=300)}
    with serving(tmp_path, "a") as [place]:
        one = PahoClient("stays", protocol=paho.MQTTv5)
        one.connect(place.port, **wants)
        one.subscribe("t", 1)
        one.close()
        with paho_client(place.port, protocol=paho.MQTTv5) as publisher:
            sent = properties("PUBLISH", **PASSED_ON)
            publisher.publish("t", "kept", 1, retain=True, properties=sent)
    with serving(tmp_path, "a") as [place]:
        one = PahoClient("stays", protocol=paho.MQTTv5)
        assert one.connect(place.port, **wants)[0] is True
        queued = one.message()
        one.subscribe("t", 1)
        for got, retained in ((queued, False), (one.message(), True)):
            assert (got.payload, got.retain) == (b"kept", retained)
            assert values(got.properties) == PASSED_ON
        one.close()


def test_paho_callbacks_get_reason_codes(place):
    with paho_client(place.port, "one", protocol=paho.MQTTv5) as one:
        assert one.publish("$SYS/x", "x", 1) == "Not authorized"
        assert one.publish("x", bytes(MESSAGE_BYTES_MAX + 1), 1) == "Quota exceeded"
        filters = [("a", SubscribeOptions(qos=1)), ("mesh/#", SubscribeOptions(qos=1))]
        assert one.subscribe(filters) == ["Granted QoS 1", "Unspecified error"]
        assert one.unsubscribe("a", "b") == ["Success", "No subscription found"]
        one.client.reconnect_delay_set(60, 60)
        with paho_client(place.port, "one", protocol=paho.MQTTv5):
            assert str(one.event("disconnect")[1]) == "Session taken over"


@pytest.mark.slow
def test_paho_learns_why_its_login_is_refused(tmp_path, quick_hashes):
    users = Users(written(tmp_path / "users", f"bob device {hash_password(b'correct horse')}"))
    with serving(tmp_path, "a", users=UsersAt(users)) as [place]:
        for password, reason in [
            (None, "Not authorized"),
            ("wrong", "Bad user name or password"),
            ("correct horse", "Success"),
        ]:
            client = PahoClient(protocol=paho.MQTTv5, reconnect_on_failure=False)
            if password is not None:
                client.client.username_pw_set("bob", password)
            assert client.connect(place.port)[1] == reason
            client.close()


@pytest.mark.slow
def test_paho_will_has_properties_and_a_delay(places):
    here, there = (place.port for place in places)
    with paho_client(there, protocol=paho.MQTTv5) as watcher:
        watcher.subscribe("gone/+", 1)
        for name, delay_s in (("late", 300), ("soon", 0)):
            client = PahoClient(name, protocol=paho.MQTTv5)
            left = properties("WILLMESSAGE", WillDelayInterval=delay_s, **PASSED_ON)
            client.client.will_set(f"gone/{name}", "lost", 1, properties=left)
            client.connect(here, properties=properties("CONNECT", SessionExpiryInterval=600))
            client.break_off()
        got = watcher.message()
        assert (got.topic, got.payload) == ("gone/soon", b"lost")
        assert values(got.properties) == PASSED_ON


USUAL = [("mqtt4", "5", "mqtt"), ("mqtt", "5", "ws"), ("mqtt", "4", "ws")]
OTHERS = [case for case in product(["mqtt4", "mqtt"], "45", ["mqtt", "ws"]) if case not in USUAL]


@pytest.mark.long
@needs_mqttjs
@pytest.mark.parametrize(
    "cases", [USUAL, pytest.param(OTHERS, marks=pytest.mark.long)], ids=["usual", "others"]
)
def test_mqttjs(places, cases):
    """The package `mqtt4` is MQTT.js 4, and `mqtt` is MQTT.js 5."""
    words = []
    for package, version, scheme in cases:
        transport = "tcp" if scheme == "mqtt" else "websockets"
        urls = [f"{scheme}://127.0.0.1:{port_of(place, transport)}" for place in places]
        words.append(" ".join([package, version, *urls]))
    found = said_by("node", MQTTJS / "client.mjs", *words)
    assert found == {case: [0, 0, 0, 0, 1, 1, 0, 1, 2] for case in words}


@needs_mqttjs
@pytest.mark.slow
def test_mqttjs_logs_in_with_name_and_password(tmp_path, quick_hashes):
    """It reports the broker's return code when it is refused."""
    users = Users(written(tmp_path / "users", f"bob device {hash_password(b'correct horse')}"))
    with serving(tmp_path, "a", users=UsersAt(users)) as [place]:
        found = said_by("node", MQTTJS / "login.mjs", f"ws://127.0.0.1:{place.websocket_port}")
        assert found == {"nobody": 5, "wrong": 4, "right": 0}


async def test_aiomqtt_2_in_mqtt5(places):
    here, there = (place.port for place in places)
    new = {"protocol": aiomqtt.ProtocolVersion.V5, "timeout": DEADLINE_S}

    async with (
        asyncio.timeout(DEADLINE_S),
        aiomqtt.Client("127.0.0.1", here, **new) as publisher,
        aiomqtt.Client("127.0.0.1", there, **new) as subscriber,
    ):
        for qos in (0, 1, 2):
            await subscriber.subscribe(f"q{qos}/#", qos=qos)
            sent = properties("PUBLISH", **PASSED_ON)
            await publisher.publish(f"q{qos}/x", b"payload", qos, properties=sent)
            got = await anext(subscriber.messages)
            assert (str(got.topic), got.payload, got.qos) == (f"q{qos}/x", b"payload", qos)
            assert values(got.properties) == PASSED_ON


def mosquitto_client(kind: str, place: Place, *arguments: str) -> subprocess.Popen[str]:
    """Start mosquitto_pub or mosquitto_sub in MQTT 5."""
    command = [program(f"mosquitto_{kind}"), "-V", "5", "-p", str(place.port), *arguments]
    return subprocess.Popen(
        command, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=1
    )


def finished(process: subprocess.Popen[str]) -> tuple[str, str]:
    """Return what a program has printed."""
    try:
        return process.communicate(timeout=DEADLINE_S)
    finally:
        process.kill()


def test_mosquitto_clients_pass_properties_and_retained_messages(places):
    here, there = places
    sent = "user-property k v user-property k w content-type text/plain correlation-data 7 "
    sent += "response-topic back payload-format-indicator 1"
    words = iter(sent.split())
    options = []
    for name in words:
        options += ["-D", "publish", name, next(words)]
        options += [next(words)] if name == "user-property" else []
    form = ["-t", "t", "-q", "1", "-C", "1", "-F", "%p|%C|%D|%F|%P|%R|%S|%r"]
    identified = ["-D", "subscribe", "subscription-identifier", "300"]
    first = mosquitto_client("sub", there, *form, *identified)
    there.until(lambda broker: broker.subscriptions, "the subscription")
    finished(mosquitto_client("pub", here, "-t", "t", "-m", "x", "-q", "1", "-r", *options))
    assert finished(first) == ("x|text/plain|7|1|k:v k:w|back|300|0\n", "")
    late = mosquitto_client("sub", there, *form)
    assert finished(late) == ("x|text/plain|7|1|k:v k:w|back||1\n", "")


def test_mosquitto_clients_have_persistent_sessions_and_show_reason_codes(places):
    here, there = places
    stays = ["-c", "-i", "stays", "-t", "p", "-q", "2"]
    assert finished(mosquitto_client("sub", there, *stays, "-E")) == ("", "")
    for number in "12":
        finished(mosquitto_client("pub", here, "-t", "p", "-m", number, "-q", "2"))
    assert finished(mosquitto_client("sub", there, *stays, "-C", "2")) == ("1\n2\n", "")
    refused = finished(mosquitto_client("pub", here, "-t", "$SYS/x", "-m", "x", "-q", "1"))
    assert refused == ("", "Warning: Publish 1 failed: Not authorized.\n")


BRIDGE = """
connection plant
address 127.0.0.1:{device}
bridge_protocol_version mqttv50
topic both/# both 1
topic in/# out 1
topic out/# in 1
"""


@contextmanager
def bridging_mosquitto(directory: Path, place: Place):
    """Run a Mosquitto that dials a device. Yields its port."""
    with asyncio.Runner() as runner:
        broker = Foreign("mosquitto", directory, BRIDGE.replace("{device}", str(place.port)))
        runner.run(broker.start())
        try:
            place.until(lambda found: found.subscriptions >= 2, "its bridge")
            yield broker.port
        finally:
            runner.run(broker.kill())


@pytest.mark.slow
@needs_mosquitto
def test_mosquittos_bridge_in_mqtt5_passes_properties_and_causes_no_echo(places, tmp_path):
    here, there = places
    with (
        bridging_mosquitto(tmp_path, here) as port,
        paho_client(port, protocol=paho.MQTTv5) as outside,
        paho_client(there.port, protocol=paho.MQTTv5) as inside,
    ):
        for client in (outside, inside):
            client.subscribe(
                [(f"{name}/#", SubscribeOptions(qos=1)) for name in ("both", "in", "out")]
            )
        sent = properties("PUBLISH", **PASSED_ON)
        for topic, one, other in (("in/x", outside, inside), ("out/x", inside, outside)):
            one.publish(topic, "x", 1, properties=sent)
            for client in (one, other):
                got = client.message()
                assert (got.topic, values(got.properties)) == (topic, PASSED_ON)
        for number in range(10):
            outside.publish("both/x", f"outside {number}", 1)
            inside.publish("both/x", f"inside {number}", 1)
        expected = {f"{side} {number}" for side in ("inside", "outside") for number in range(10)}
        for client in (outside, inside):
            assert {client.message().payload.decode() for _ in range(20)} == expected
        inside.publish("both/mode", "night", 1, retain=True)
        assert [client.message().payload for client in (outside, inside)] == [b"night"] * 2
        with paho_client(port, protocol=paho.MQTTv5) as late:
            late.subscribe("both/#", 1)
            got = late.message()
            assert (got.payload, got.retain) == (b"night", True)


HOME_ASSISTANT_FILTERS = 5000
FILTERS_PER_SUBSCRIBE = 500
DISCOVERED = 300


def start_home_assistant(place: Place) -> PahoClient:
    """Send what Home Assistant's integration sends after its start, in the same order."""
    home = PahoClient("home", protocol=paho.MQTTv5, reconnect_on_failure=False)
    home.client.will_set("homeassistant/status", "offline", 0, retain=True)
    assert home.connect(place.port, keepalive=60)[1] == "Success"
    filters = ["homeassistant/+/+/config", "homeassistant/+/+/+/config"]
    filters += [f"zigbee2mqtt/lamp {n}/state" for n in range(HOME_ASSISTANT_FILTERS - len(filters))]
    for start in range(0, len(filters), FILTERS_PER_SUBSCRIBE):
        some = [(name, 0) for name in filters[start : start + FILTERS_PER_SUBSCRIBE]]
        assert home.subscribe(some) == ["Granted QoS 0"] * FILTERS_PER_SUBSCRIBE
    home.publish("homeassistant/status", "online", 0, retain=True)
    return home


@pytest.mark.long
def test_home_assistant(places):
    here, there = places
    with paho_client(there.port, "zigbee2mqtt") as devices:
        for number in range(DISCOVERED):
            devices.publish(f"homeassistant/light/{number}/config", "{}" * 500, 1, retain=True)
        devices.subscribe("homeassistant/status", 1)
        for _ in range(2):  # a restart does the same again
            home = start_home_assistant(here)
            assert devices.message().payload == b"online"
            found = {home.message().topic for _ in range(DISCOVERED)}
            assert found == {f"homeassistant/light/{number}/config" for number in range(DISCOVERED)}
            devices.publish(f"zigbee2mqtt/lamp {HOME_ASSISTANT_FILTERS - 3}/state", "ON", 1)
            assert home.message().payload == b"ON"
            home.break_off()  # it never sends DISCONNECT
            assert devices.message().payload == b"offline"
        with paho_client(there.port) as late:
            late.subscribe("homeassistant/status")
            got = late.message()
            assert (got.payload, got.retain) == (b"offline", True)

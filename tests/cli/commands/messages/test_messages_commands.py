"""`flockmq sub` and `flockmq pub`, against a real broker and beside Mosquitto's programs."""

import asyncio
import json
import os
import shutil
import subprocess
import sys

import pytest

from flockmq.cli.commands.pub.pub import Repetition, pub
from flockmq.cli.commands.sub.printer import OutputForm
from flockmq.cli.commands.sub.sub import MessageSelection, sub
from flockmq.cli.connection.connect import Target, connect, first_payload, listen
from flockmq.cli.connection.session import CommandSession
from flockmq.cli.output.message_line import MessageProperties
from flockmq_agent.contract.errors import NoDevice, NotAcceptedError
from tests.broker.optional.bridge.brokers import VersionGate
from tests.support.ports import closed_port
from tests.support.program import DEADLINE_S, PROGRAM, assert_one_line, broker, output_of, run_cli

FORBIDDEN = "flock/v1/town/heartbeat/other"
BINARY = b"\xff\x00\r\n\xfe"
TOO_DEEP = "a/" * 80 + "b"


@pytest.fixture(scope="module")
def target():
    with broker() as (_, port):
        yield Target("127.0.0.1", port)


def publish(target, topic, payload, qos=1, *, retained=True):
    asyncio.run(pub(target, topic, payload, qos, retained=retained))


def shown(target, capsys, wanted):
    """Return the messages that `flockmq sub --json` prints, without their time."""
    capsys.readouterr()
    asyncio.run(sub(target, wanted, OutputForm.JSON))
    messages = map(json.loads, capsys.readouterr().out.splitlines())
    return [{key: each[key] for key in each if key != "at_ms"} for each in messages]


@pytest.mark.slow
def test_message_is_published_and_shown(target):
    assert output_of("pub", "-p", target.port, "a/text", "größe", "-r") == ""
    line = output_of("sub", "a/text", "-p", target.port, "-C", "1")
    assert line.endswith(" a/text retained größe\n")
    told = json.loads(output_of("sub", "a/text", "-p", target.port, "-C", "1", "--json", "-q", "0"))
    assert told.pop("at_ms") > 1_700_000_000_000
    assert told == {"topic": "a/text", "payload": "größe", "qos": 0, "retained": True}


@pytest.mark.slow
def test_topics_and_message_may_be_options_as_in_mosquitto(target):
    assert output_of("pub", "-p", target.port, "-t", "a/option", "-m", "-1", "-r") == ""
    line = output_of("sub", "-p", target.port, "-t", "a/option", "-t", "b/option", "-C", "1")
    assert line.endswith(" a/option retained -1\n")


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["a", "x", "-t", "b"], "TOPIC and --topic contradict each other"),
        (["a", "x", "-m", "y"], "specify one of MESSAGE"),
        (["-m", "x"], "specify a TOPIC"),
    ],
)
def test_topic_and_message_are_given_once(arguments, reason):
    assert_one_line(run_cli("pub", *arguments), reason)


@pytest.mark.slow
def test_sub_ends_after_its_time(target):
    output_of("pub", "-p", target.port, "a/once", "x", "-r")
    waits = ("sub", "a/once", "-p", target.port, "--seconds")
    for seconds in (0.5, 5, 50):  # a busy machine may need longer
        results = [run_cli(*waits, seconds), run_cli(*waits, seconds, "--count", "2")]
        assert [(result.code, result.err) for result in results] == [(0, ""), (1, "")]
        if all(result.out for result in results):
            break
    assert all(result.out.endswith(" a/once retained x\n") for result in results)


def test_binary_file_survives(target, tmp_path, capsysbinary):
    (tmp_path / "file").write_bytes(BINARY)
    output_of("pub", "-p", target.port, "a/file", "--file", tmp_path / "file", "-r")
    wanted = MessageSelection(["a/file"], messages_max=1)
    asyncio.run(sub(target, wanted, OutputForm.PAYLOAD))
    assert capsysbinary.readouterr().out == BINARY + b"\n"
    asyncio.run(sub(target, wanted, OutputForm.BYTES))
    assert capsysbinary.readouterr().out == BINARY
    (message,) = shown(target, capsysbinary, wanted)
    assert (message["encoding"], message["payload"]) == ("base64", "/wANCv4=")


async def received(target, topic, count, publishing):
    """Return the payloads that a subscriber gets while `publishing` runs."""
    async with listen(target) as client:
        await client.subscribe_all([topic], 2)
        await publishing
        return [bytes((await anext(client.messages)).payload) for _ in range(count)]


@pytest.mark.parametrize("piped", [True, False])
async def test_each_line_of_standard_input_is_published(target, tmp_path, monkeypatch, piped):
    path = tmp_path / "lines"
    path.write_bytes(b"1\r\n\n2")
    reader = os.open(path, os.O_RDONLY)
    if piped:
        reader, writer = os.pipe()
        os.write(writer, path.read_bytes())
        os.close(writer)
    with os.fdopen(reader) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        publishing = pub(target, "a/lines", None, 2, retained=False)
        assert await received(target, "a/lines", 3, publishing) == [b"1", b"", b"2"]


@pytest.mark.slow
async def test_standard_input_is_published_as_one_message(target):
    command = [*PROGRAM, "pub", "a/whole", "-p", str(target.port), "--stdin", "--retain"]
    subprocess.run(command, input=BINARY, check=True, timeout=DEADLINE_S)
    assert await first_payload(target, ["a/whole"], DEADLINE_S) == BINARY


def test_retained_values_are_deleted_and_filtered(target, capsys):
    for topic in ("a/kept/1", "a/kept/2"):
        publish(target, topic, b"x")
    output_of("pub", "-p", target.port, "a/kept/1", "--delete")
    (message,) = shown(
        target, capsys, MessageSelection(["a/kept/#"], messages_max=1, retained=True)
    )
    assert message["topic"] == "a/kept/2"

    async def story():
        wanted = MessageSelection(["a/kept/#", "a/new"], messages_max=1, retained=False)
        subscriber = asyncio.create_task(sub(target, wanted, OutputForm.TEXT))
        while not subscriber.done():
            await pub(target, "a/new", b"y", 1, retained=False)
        await subscriber

    asyncio.run(story())
    assert capsys.readouterr().out.endswith(" a/new y\n")


async def test_message_is_repeated(target):
    publishing = pub(target, "a/often", b"x", 1, retained=False, repetition=Repetition(3, 0.001))
    assert await received(target, "a/often", 3, publishing) == [b"x"] * 3


def test_topics_are_left_out(target):
    for topic in ("a/some/1", "a/some/2", "a/some/3"):
        publish(target, topic, b"x")
    arguments = ("sub", "a/some/#", "-p", target.port, "-C", "1", "-T", "a/some/1", "-T", "+/+/2")
    assert output_of(*arguments).endswith(" a/some/3 retained x\n")


def test_retained_values_are_removed(target, capsys):
    for topic in ("a/old/1", "a/old/2", "a/old/kept"):
        publish(target, topic, b"x")
    removing = ("--remove-retained", "--filter-out", "a/old/kept", "--count", "2")
    assert output_of("sub", "a/old/#", "-p", target.port, *removing).count(" retained x\n") == 2
    (message,) = shown(target, capsys, MessageSelection(["a/old/#"], messages_max=1))
    assert message["topic"] == "a/old/kept"
    output_of("pub", "-p", target.port, "a/old/kept", "--delete")
    told = run_cli("sub", "$SYS/broker/version", "-p", target.port, "--remove-retained")
    assert_one_line(told, r"refuses to delete the value of \$SYS/broker/version: .*--filter-out")


def test_new_messages_keep_their_retained_flag(target, capsys):
    publish(target, "a/flag", b"old")
    wanted = MessageSelection(["a/flag"], messages_max=2, retained=True, as_published=True)

    async def story():
        subscriber = asyncio.create_task(sub(target, wanted, OutputForm.PAYLOAD))
        while capsys.readouterr().out != "old\n":
            await asyncio.sleep(0.01)
        await pub(target, "a/flag", b"new", 1, retained=True)
        await subscriber

    asyncio.run(story())
    assert capsys.readouterr().out == "new\n"


def test_properties_are_published_and_shown(target):
    options = {
        "--content-type": "text/plain", "--response-topic": "a/answer", "--correlation-data": "7",
        "--user-property": "by=me=you", "--payload-format-indicator": 1, "--message-expiry-interval": 10**9,
    }  # fmt: skip
    typed = [part for option in options.items() for part in option]
    output_of("pub", "-h", "127.0.0.1", "-p", target.port, "a/rich", "x", "-r", *typed)
    told = json.loads(output_of("sub", "a/rich", "-p", target.port, "-C", "1", "--json"))
    assert 0 < told["properties"].pop("expiry_s") <= 10**9
    assert told["properties"] == {
        "payload_format": 1, "content_type": "text/plain", "response_topic": "a/answer",
        "correlation_data": "Nw==", "user": [["by", "me=you"]],
    }  # fmt: skip


async def test_properties_need_a_broker_with_mqtt_5(target):
    async with VersionGate(target) as gate:
        old = Target("127.0.0.1", gate.port)
        await pub(old, "a/plain", b"x", 1, retained=True)
        assert await first_payload(old, ["a/plain"], DEADLINE_S) == b"x"
        properties = MessageProperties(content_type="text/plain")
        with pytest.raises(NotAcceptedError, match="MQTT 5, which a message with properties"):
            await pub(old, "a/plain", b"x", 1, retained=False, properties=properties)
        with pytest.raises(NotAcceptedError, match="MQTT 5, which --session-expiry-interval"):
            async with listen(old, session=CommandSession("away", 60)):
                pass


@pytest.mark.skipif(shutil.which("mosquitto_pub") is None, reason="no mosquitto-clients")
def test_mosquitto_and_flockmq_understand_each_other(target, capsys):
    port = str(target.port)
    command = ["mosquitto_pub", "-p", port, "-V", "5", "-q", "1", "-r", "-t", "a/5", "-m", "x"]
    for name, *values in (
        ("content-type", "text/plain"), ("response-topic", "a/answer"),
        ("correlation-data", "7"), ("user-property", "by", "me"),
    ):  # fmt: skip
        command += ["-D", "publish", name, *values]
    subprocess.run(command, check=True, timeout=DEADLINE_S)
    (message,) = shown(target, capsys, MessageSelection(["a/5"], messages_max=1))
    assert message["properties"] == {
        "content_type": "text/plain", "response_topic": "a/answer", "correlation_data": "Nw==", "user": [["by", "me"]],
    }  # fmt: skip
    publish(target, "a/6", b"on", 2)
    command = ["mosquitto_sub", "-p", port, "-t", "a/6", "-C", "1", "-v"]
    assert subprocess.check_output(command, timeout=DEADLINE_S) == b"a/6 on\n"


@pytest.mark.parametrize("qos", [1, 2])
def test_refused_message_is_an_error_with_its_reason(target, qos):
    told = run_cli("pub", "-p", target.port, FORBIDDEN, "x", "-q", qos)
    assert_one_line(told, rf"refuses the message on {FORBIDDEN}: not authorized \(0x87\)")


def test_refused_filter_ends_sub(target, capsys):
    publish(target, "a/fine", b"x")
    wanted = MessageSelection([TOO_DEEP, "a/fine"], messages_max=1)
    with pytest.raises(NotAcceptedError, match="refuses to subscribe to a/a/"):
        asyncio.run(sub(target, wanted, OutputForm.TEXT))


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("pub", "a"), "specify one of MESSAGE, --file"),
        (("pub", "a", "x", "--delete"), "specify one of MESSAGE, --file"),
        (("pub", "a/+", "x"), "has a wildcard"),
        (("pub", TOO_DEEP, "x"), "more than 64 levels"),
        (("pub", "a", "--file", "missing"), "missing cannot be read: No such file"),
        (("pub", "a", "--file", "."), "cannot be read: Is a directory"),
        (("pub", "a", "--file", "long"), "long is too long for a message"),
        (("pub", "a", "--lines", "--user", "anna"), "add --password-file"),
        (("pub", "a", "x"), "no MQTT broker answers"),
        (("pub", "a", "--lines", "--repeat", "2"), "contradict each other"),
        (("pub", "a", "x", "--user-property", "by"), "write NAME=VALUE"),
        (("pub", "a", "x", "--response-topic", "a/+"), "--response-topic: .* wildcard"),
        (("pub", "a", "x", "--content-type", "a\nb"), "has the character U\\+000A"),
        (("pub", "a", "x", "--correlation-data", "x" * 20_000), "devices accept 16,384 bytes"),
        (("pub", "a", "x", "--id", ""), "--id is empty"),
        (("sub", "--id", "x" * 257), "devices accept 256 bytes"),
        (("sub", "--id", "a\tb"), "has the character U\\+0009"),
        (("sub", "-c"), "requires --id"),
        (("sub", "-i", "me", "-x", "60"), "requires --disable-clean-session"),
        (("sub", "-i", "me", "-c", "-q", "2"), "requires --qos 1"),
        (("sub", "--remove-retained"), "requires a FILTER"),
        (("sub", "a", "--remove-retained", "--retained", "none"), "contradict each other"),
        (("sub", "--json", "--payload-only"), "contradict each other"),
        (("sub", "--json", "-N"), "contradict each other"),
    ],
)
def test_unusable_arguments_are_a_one_line_error(tmp_path, arguments, reason):
    (tmp_path / "long").write_bytes(bytes(1_048_577))
    with closed_port() as port:
        told = run_cli(*arguments, "-p", port, cwd=tmp_path)
    assert_one_line(told, reason)


@pytest.mark.slow
async def test_broker_that_hangs_up_is_reported_at_once(monkeypatch):
    """A port for TLS does that, if a command is started without an identity."""
    monkeypatch.setattr("flockmq.cli.connection.connect.TIMEOUT_S", DEADLINE_S)

    async def hang_up(reader, writer):
        await reader.read(1)
        writer.close()

    async with await asyncio.start_server(hang_up, "127.0.0.1", 0) as server:
        target = Target("127.0.0.1", server.sockets[0].getsockname()[1])
        with pytest.raises(NoDevice, match=r"it closes the connection.*add --identity"):
            async with connect(target):
                pass

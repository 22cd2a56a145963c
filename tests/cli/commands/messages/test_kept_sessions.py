"""`flockmq sub --disable-clean-session`: no message is lost, and none is printed twice without need."""

import asyncio
import contextlib

import pytest

from flockmq.cli.commands.pub.pub import pub
from flockmq.cli.commands.sub.printer import OutputForm
from flockmq.cli.commands.sub.sub import MessageSelection, sub
from flockmq.cli.connection.connect import Target
from flockmq.cli.connection.session import NEVER_S, CommandSession
from tests.broker.optional.bridge.brokers import VersionGate
from tests.support.program import DEADLINE_S, broker, output_of, running


@pytest.fixture(scope="module")
def target():
    with broker() as (_, port):
        yield Target("127.0.0.1", port)


@pytest.mark.slow
@pytest.mark.parametrize("mqtt5", [True, False])
async def test_messages_from_the_absence_are_printed_once(target, capsys, mqtt5):
    async with contextlib.AsyncExitStack() as stack:
        place = target
        if not mqtt5:
            gate = await stack.enter_async_context(VersionGate(target))
            place = Target("127.0.0.1", gate.port)
        topic = f"away/{mqtt5}"

        async def printed(count):
            wanted = MessageSelection([topic], messages_max=count, seconds=DEADLINE_S)
            session = CommandSession(topic, NEVER_S)
            await sub(place, wanted, OutputForm.PAYLOAD, session=session)
            return capsys.readouterr().out.split()

        assert await printed(0) == []
        for number in range(5):
            await pub(target, topic, b"%d" % number, 1, retained=False)
        assert await printed(1) == ["0"]
        assert await printed(2) == ["1", "2"]
        assert await printed(2) == ["3", "4"]


@pytest.mark.slow
def test_filters_can_be_removed(target):
    session = ("-p", target.port, "-i", "mover", "-c")
    assert output_of("sub", "from", "to", *session, "-E") == ""
    assert output_of("sub", "--unsubscribe", "from", *session, "-E") == ""
    for topic in ("from", "to"):
        output_of("pub", topic, topic, "-p", target.port)
    assert output_of("sub", "to", *session, "-x", "0", "-C", "1").endswith(" to to\n")


@pytest.mark.slow
def test_killed_program_loses_no_message(target):
    """The pipe is full long before all messages are printed, so the first program is killed between two of them."""
    arguments = ("sub", "work", "-p", target.port, "-i", "worker", "-c", "--payload-only")
    output_of(*arguments, "-E")
    published = [f"{number}-{'x' * 20_000}" for number in range(40)]

    async def publish():
        for payload in published:
            await pub(target, "work", payload.encode(), 1, retained=False)

    asyncio.run(publish())
    with running(*arguments) as first:
        printed = [first.stdout.readline()]
        first.kill()
        printed += first.stdout.readlines()
    assert len(printed) < len(published)
    asyncio.run(pub(target, "work", b"end", 1, retained=False))
    with running(*arguments) as second:
        while (line := second.stdout.readline()) != "end\n":
            assert line, second.stderr.read()
            printed.append(line)
    assert not set(published) - {line.rstrip("\n") for line in printed}

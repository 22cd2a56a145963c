"""The webhook of a rule: what it is told, and in which order."""

import asyncio
import contextlib
import itertools

import pytest
from aiohttp import web

from flockmq.features.rules.webhook import Webhook
from flockmq_agent.contract.messages import Alert
from flockmq_broker.security.foreign_tls import foreign_context
from tests.broker.optional.bridge.certificates import Authority
from tests.features.rules.servers import server
from tests.support.ports import closed_port
from tests.support.waiting import until

SYSTEM = foreign_context(None, None, None)


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr("flockmq.features.rules.webhook.RETRY_S_MIN", 0.001)
    monkeypatch.setattr("flockmq.features.rules.webhook.RETRY_S_MAX", 0.01)
    monkeypatch.setattr("flockmq.features.rules.webhook.POLL_S", 0.001)


def alert(number, state, name="air"):
    return Alert(
        rule="gas", device="lot", name=name, state=state, id=f"gas-{number}", value=1, by="lot", at_ms=1
    )  # fmt: skip


@contextlib.asynccontextmanager
async def called(address, waiting, tls=SYSTEM, on_read=lambda _alert: None):
    """Call a webhook with the alerts in a list, which shrinks."""

    def read(about=None):
        for each in waiting:
            if about in (None, (each.device, each.name)):
                on_read(each)
                yield each

    webhook = Webhook(address, tls, read, waiting.remove)
    calling = asyncio.create_task(webhook.run())
    try:
        yield webhook
    finally:
        calling.cancel()


async def test_what_holds_is_told_last_however_many_calls_fail():
    tried, told = 0, []

    async def answer(request):
        nonlocal tried
        tried += 1
        if tried < 20 or tried % 3:
            return web.Response(status=503)
        call = await request.json()
        told.append((call["name"], call["state"]))
        return web.Response()

    waiting = [alert(1, "on"), alert(2, "on", "cellar")]
    async with server(answer) as address, called(address, waiting):
        await until(lambda: tried > 5, "failed calls")
        waiting.append(alert(3, "off"))
        await until(lambda: tried > 10, "failed calls")
        waiting += alert(4, "on"), alert(5, "off"), alert(6, "off", "cellar")
        await until(lambda: not waiting, "all answers")
    assert [state for name, state in told if name == "air"] == ["on", "off", "on", "off"]
    assert [state for name, state in told if name == "cellar"] == ["on", "off"]


@pytest.mark.parametrize("status", [500, 503])
@pytest.mark.parametrize("failures", [1, 2, 3, 4])
async def test_alerts_about_several_values_come_in_their_order(status, failures):
    """A siren for all rooms follows the last call."""
    tried = []

    async def answer(request):
        tried.append((await request.json())["id"])
        return web.Response(status=status if len(tried) <= failures else 200)

    waiting = [alert(9, "on"), alert(10, "off"), alert(11, "on", "cellar")]
    async with server(answer) as address, called(address, waiting):
        await until(lambda: not waiting, "all answers")
    assert tried[failures:] == ["gas-9", "gas-10", "gas-11"]


@pytest.mark.slow
async def test_work_for_a_backlog_grows_with_its_length():
    async def answer(_request):
        return web.Response()

    async def reads(length):
        waiting, read = [alert(number, "on", f"n-{number // 2}") for number in range(length)], []
        async with server(answer) as address, called(address, waiting, on_read=read.append):
            await until(lambda: not waiting, "all answers")
        return len(read)

    assert await reads(200) <= 11 * await reads(20)


async def test_alerts_that_come_and_go_during_a_call():
    """Another device has delivered the second alert, and two new ones have arrived."""
    tried = []

    async def answer(request):
        tried.append((await request.json())["id"])
        if len(tried) == 1:
            del waiting[1]
            waiting.extend((alert(4, "on", "attic"), alert(5, "on")))
        return web.Response()

    waiting = [alert(1, "on"), alert(2, "on", "cellar"), alert(3, "off")]
    async with server(answer) as address, called(address, waiting):
        await until(lambda: not waiting, "all answers")
    assert tried == ["gas-1", "gas-3", "gas-4", "gas-5"]


async def test_new_alert_goes_before_the_retry_of_a_refused_one():
    tried = []

    async def answer(request):
        tried.append((await request.json())["id"])
        if len(tried) == 1:
            waiting.append(alert(2, "on", "cellar"))
        return web.Response(status=422)

    waiting = [alert(1, "on")]
    async with server(answer) as address, called(address, waiting):
        await until(lambda: len(tried) >= 2, "two calls")
    assert tried[:2] == ["gas-1", "gas-2"]


async def test_single_failures_do_not_slow_many_alerts(monkeypatch):
    monkeypatch.setattr("flockmq.features.rules.webhook.RETRY_S_MIN", 3_600)
    statuses = itertools.cycle((200, 500))

    async def answer(_request):
        return web.Response(status=next(statuses))

    waiting = [alert(number, "on", f"n-{number}") for number in range(5)]
    async with server(answer) as address, called(address, waiting):
        await until(lambda: not waiting, "all answers")


@pytest.mark.parametrize("status", [422, 500])
async def test_value_that_is_refused_does_not_hold_up_others(status, monkeypatch):
    if status == 500:
        monkeypatch.setattr("flockmq.features.rules.webhook.REFUSED_S", 0)

    async def answer(request):
        return web.Response(status=status if (await request.json())["name"] == "air" else 200)

    waiting = [alert(1, "on"), alert(2, "on", "cellar")]
    async with server(answer) as address, called(address, waiting):
        await until(lambda: waiting == [alert(1, "on")], "the other one")


async def test_alert_that_is_refused_does_not_delay_the_newest_for_long(monkeypatch):
    monkeypatch.setattr("flockmq.features.rules.webhook.REFUSED_S", 0)

    async def answer(request):
        return web.Response(status=422 if (await request.json())["state"] == "on" else 200)

    waiting = [alert(1, "on"), alert(2, "off")]
    async with server(answer) as address, called(address, waiting):
        await until(lambda: not waiting, "the end")


@pytest.mark.parametrize(
    ("reply", "problem"),
    [
        (b"\x15\x03\x01\x00\x02\x02\x46", "it does not answer as a web server; does its address"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: x\r\n\r\n", "it does not answer as a web server"),
        (b"", "it closes the connection without an answer"),
    ],
)
async def test_secret_in_the_address_is_in_no_problem(reply, problem):
    async def speak(reader, writer):
        # The last call may be cancelled before it has sent anything.
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError):
            await reader.readuntil(b"}")  # closing with unread bytes would reset the connection
            writer.write(reply)

    listener = await asyncio.start_server(speak, "127.0.0.1", 0)
    port = listener.sockets[0].getsockname()[1]
    address = f"http://anna:t0ken@127.0.0.1:{port}/t0ken?t0ken=t0ken"
    async with listener, called(address, [alert(1, "on")]) as webhook:
        await until(lambda: webhook.problem, "a problem")
        assert webhook.problem.startswith(problem)
        assert "t0ken" not in webhook.problem
    with closed_port() as closed:
        async with called(address.replace(f":{port}/", f":{closed}/"), [alert(1, "on")]) as webhook:
            await until(lambda: webhook.problem == "Connection refused", "another problem")


async def test_webhook_with_a_certificate_of_an_own_authority(tmp_path):
    """Also one that lacks the extensions which Python requires from 3.13 on."""
    authority = Authority(tmp_path)
    certificate, key = authority.issue("home", "localhost", "127.0.0.1")

    async def answer(_request):
        return web.Response()

    async with server(answer, certificate, key) as address:
        waiting = [alert(1, "on")]
        async with called(address, waiting) as webhook:
            await until(lambda: webhook.problem, "a problem")
            assert "unknown authority; specify that authority's certificate in ca_file" in (
                webhook.problem
            )
        async with called(address, waiting, foreign_context(authority.path, None, None)):
            await until(lambda: not waiting, "an answer")
        plain = address.replace("https", "http")
        async with called(plain, [alert(1, "on")]) as webhook:
            await until(lambda: "https://" in webhook.problem, "the hint")

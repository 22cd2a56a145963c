"""The HTTP server: who is let in, from where, and what happens to clients that do not behave."""

import asyncio
import runpy
import socket
import ssl
import time

import pytest
from aiohttp import ClientSession, WSServerHandshakeError, web

from flockmq.features.http.bodies import body_of
from flockmq.features.http.client import client_of
from flockmq.features.http.connections import STALLED_S
from flockmq_agent.contract.errors import ConfigError
from flockmq_agent.core.config.device_config import load
from flockmq_agent.core.interfaces.http_routes import RouteAccess
from flockmq_broker.security.acl.rights import Right
from flockmq_broker.security.identity.member import Role
from flockmq_broker.security.users.passwords import hash_password
from flockmq_broker.security.users.users_file import Anonymous, Users, UsersAt
from tests.broker.security.identity.fleet import FleetIdentities
from tests.broker.security.identity.nodes import client_context
from tests.features.http.servers import ask, login, read_answer, request_bytes, serving
from tests.support.paths import ROOT
from tests.support.users import written
from tests.support.waiting import until

BIG = 300_000
FOREIGN = {"Origin": "http://evil.example"}


async def who(request):
    client = client_of(request)
    return web.json_response([client.name, client.has(Right.MANAGE)])


async def size(request):
    return web.json_response(len(body_of(request)))


async def fail(request):
    raise RuntimeError("a defect")


def add_routes(routes):
    routes.add("GET", "/who", who)
    routes.add("POST", "/act", who)
    routes.add("POST", "/size", size, access=RouteAccess.READ, body_bytes_max=BIG)
    routes.add("POST", "/small", size, access=RouteAccess.READ)
    routes.add("GET", "/open", size, access=RouteAccess.ANYONE)
    routes.add("GET", "/fail", fail)


async def run(story, directory, *routes, **options):
    """Run a story with a server."""

    async with serving(directory, add_routes, *routes, **options) as server:
        return await story(server)


@pytest.mark.event_loop("uvloop")
async def test_program_on_the_device_may_act(tmp_path):
    async def story(server):
        answer = await ask(server, "/who")
        assert (answer.status, answer.json) == (200, ["a program on this device", True])
        assert (await ask(server, "/act", "POST")).status == 200
        assert (await ask(server, "/nothing")).status == 404

    await run(story, tmp_path)


@pytest.mark.event_loop("uvloop")
async def test_every_answer_protects_browsers(tmp_path):
    async def story(server):
        for path in ("/who", "/nothing", "/fail", "/bad path"):
            headers = (await ask(server, path)).headers
            assert "default-src 'none'" in headers["content-security-policy"]
            assert headers["x-content-type-options"] == "nosniff"

    await run(story, tmp_path)


@pytest.mark.parametrize(
    ("status", "options"),
    [
        (200, {"host": "localhost:8080"}),
        (200, {"host": "A.local."}),
        (200, {"host": "[::1]:80"}),
        (
            200,
            {
                "host": "Flock.Example.org:443",
                "headers": {"Origin": "https://flock.example.org:443"},
            },
        ),
        (421, {"host": "evil.example"}),
        (421, {"host": "127.0.0.1.evil.example"}),
        (421, {"host": "evil.example@127.0.0.1"}),
        (400, {"host": None}),
        (200, {"host": "127.0.0.1:1", "headers": {"Origin": "http://127.0.0.1:1"}}),
        (403, {"headers": FOREIGN}),
        (403, {"headers": {"Origin": "null"}}),
        (403, {"headers": {"Origin": "http://127.0.0.1:3000"}}),
        (403, {"headers": {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "no-cors"}}),
        (200, {"headers": {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Mode": "navigate"}}),
    ],
)
@pytest.mark.event_loop("uvloop")
async def test_foreign_pages_and_host_names_are_refused(tmp_path, status, options):
    async def story(server):
        assert (await ask(server, "/who", **options)).status == status

    await run(story, tmp_path)


@pytest.mark.event_loop("uvloop")
async def test_bodies_have_the_limit_of_their_route(tmp_path):
    async def story(server):
        assert (await ask(server, "/size", "POST", body=b"x" * BIG)).json == BIG
        assert (await ask(server, "/size", "POST", body=b"x" * (BIG + 1))).status == 413
        assert (await ask(server, "/small", "POST", body=b"x" * 65_537)).status == 413
        await until(lambda: not server._bodies._large_bytes, "room")
        chunked = b"%x\r\n%s\r\n0\r\n\r\n" % (BIG + 1, b"x" * (BIG + 1))
        headers = {"Transfer-Encoding": "chunked", "Content-Length": None}
        assert (await ask(server, "/size", "POST", headers=headers, body=chunked)).status == 413

    await run(story, tmp_path)


@pytest.mark.event_loop("uvloop")
async def test_large_bodies_share_a_budget(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.features.http.bodies.LARGE_BODIES_BYTES_MAX", BIG)

    async def story(server):
        _, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(request_bytes("/size", "POST", {"Content-Length": BIG}, b"x"))
        await until(lambda: server._server and server._bodies._large_bytes, "half a request")
        assert (await ask(server, "/size", "POST", body=b"x" * 100_000)).status == 503
        assert (await ask(server, "/size", "POST", body=b"x" * 1_000)).json == 1_000
        writer.close()
        await until(lambda: not server._bodies._large_bytes, "room")
        assert (await ask(server, "/size", "POST", body=b"x" * 100_000)).json == 100_000

    await run(story, tmp_path)


@pytest.mark.parametrize(
    ("limit", "half", "status", "refused"),
    [
        ("connections.REQUEST_S", request_bytes("/who")[:-2], None, {"no request": 1}),
        ("bodies.BODY_S", request_bytes("/size", "POST", {"Content-Length": 9}), 408, {}),
    ],
)
@pytest.mark.event_loop("uvloop")
async def test_slow_client_is_disconnected(tmp_path, monkeypatch, limit, half, status, refused):
    monkeypatch.setattr(f"flockmq.features.http.{limit}", 0.05)

    async def story(server):
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(half)
        answer = await read_answer(reader)
        assert (answer and answer.status) == status
        writer.close()
        assert server.report().refused == refused

    await run(story, tmp_path)


@pytest.mark.event_loop("uvloop")
async def test_client_that_reads_nothing_is_disconnected(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.features.http.connections.STALLED_S", 0.05)
    ended = []

    async def stream(request):
        response = web.StreamResponse()
        await response.prepare(request)
        try:
            while True:
                await response.write(b"x" * 65_536)
        finally:
            ended.append(True)

    async def story(server):
        _, writer = await asyncio.open_connection("127.0.0.1", server.port, limit=1024)
        writer.write(request_bytes("/stream"))
        await until(lambda: ended, "the end of the stream")
        assert server.report().refused == {"answers left unread": 1}
        writer.close()

    await run(story, tmp_path, lambda routes: routes.add("GET", "/stream", stream))


@pytest.mark.virtual_time
async def test_client_that_reads_again_keeps_its_connection(tmp_path):
    chunk, chunks = b"x" * 65_536, 256
    finished = asyncio.Event()

    async def stream(request):
        response = web.StreamResponse(headers={"Content-Length": str(len(chunk) * chunks + 1)})
        await response.prepare(request)
        for _ in range(chunks):
            await response.write(chunk)
        await finished.wait()
        await response.write(b"!")
        return response

    async def story(server):
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(request_bytes("/stream"))
        await asyncio.sleep(STALLED_S / 2)
        await reader.readuntil(b"\r\n\r\n")
        for _ in range(chunks):
            await reader.readexactly(len(chunk))
        await asyncio.sleep(2 * STALLED_S)
        finished.set()
        assert await reader.read(1) == b"!"
        writer.close()

    await run(story, tmp_path, lambda routes: routes.add("GET", "/stream", stream))


@pytest.mark.event_loop("uvloop")
async def test_websocket_lasts_until_the_device_stops(tmp_path):
    ended = []

    async def echo(request):
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        try:
            async for message in socket:
                await socket.send_str(f"{client_of(request).name}: {message.data}")
        finally:
            ended.append(True)

    async def story(server):
        url = f"http://127.0.0.1:{server.port}/echo"
        async with ClientSession() as session:
            with pytest.raises(WSServerHandshakeError, match="403"):
                await session.ws_connect(url, origin="http://evil.example")
            socket = await session.ws_connect(url, origin=url.removesuffix("/echo"))
            await socket.send_str("hello")
            assert await socket.receive_str() == "a program on this device: hello"
            await server.stop()
            assert ended
            await socket.close()

    await run(story, tmp_path, lambda routes: routes.add("GET", "/echo", echo))


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_hundred_requests_at_once_are_answered(tmp_path):
    async def story(server):
        answers = await asyncio.gather(*(ask(server, "/who") for _ in range(100)))
        assert {answer.status for answer in answers} == {200}

    await run(story, tmp_path)


@pytest.mark.event_loop("uvloop")
async def test_silent_connections_make_room(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.features.http.connections.CONNECTIONS_MAX", 2)

    async def story(server):
        opened = [await asyncio.open_connection("127.0.0.1", server.port) for _ in range(3)]
        assert await read_answer(opened[0][0]) is None
        for reader, writer in opened[1:]:
            writer.write(request_bytes("/who"))
            assert (await read_answer(reader)).status == 200
        assert (await ask(server, "/who")).status == 503
        for _, writer in opened:
            writer.close()

    await run(story, tmp_path)


@pytest.mark.parametrize("request_", [b"\0\xff\r\n\r\n", b"GET / HTTP/1.1\r\nA: " + b"x" * 9_000])
@pytest.mark.event_loop("uvloop")
async def test_malformed_requests_are_refused_and_not_logged(tmp_path, caplog, request_):
    async def story(server):
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(request_)
        assert (await read_answer(reader)).status == 400
        writer.close()
        assert server.report().refused == {"malformed requests": 1}

    await run(story, tmp_path)
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


@pytest.mark.event_loop("uvloop")
async def test_encoding_that_the_server_cannot_read_is_named(tmp_path):
    async def story(server):
        answer = await ask(server, "/size", "POST", headers={"Content-Encoding": "br"}, body=b"{}")
        assert (answer.status, b"use gzip, or none" in answer.body) == (400, True)

    await run(story, tmp_path)


@pytest.mark.parametrize(("headers", "status"), [({}, 400), (FOREIGN, 403)])
@pytest.mark.event_loop("uvloop")
async def test_body_unlike_its_encoding_is_refused_and_not_logged(
    tmp_path, caplog, headers, status
):
    async def story(server):
        packed = {"Content-Encoding": "gzip", **headers}
        answer = await ask(server, "/size", "POST", headers=packed, body=b"{}")
        assert answer.status == status
        assert status != 400 or b"not 'gzip' as its Content-Encoding says" in answer.body
        await until(lambda: server.report().refused == {"malformed requests": 1}, "a count")

    await run(story, tmp_path)
    assert not [record for record in caplog.records if record.levelname == "ERROR"]


@pytest.mark.event_loop("uvloop")
async def test_defect_of_a_handler_is_logged_and_ends_one_request(tmp_path, caplog):
    async def story(server):
        assert (await ask(server, "/fail")).status == 500
        assert (await ask(server, "/who")).status == 200

    await run(story, tmp_path)
    assert "a request to /fail has failed" in caplog.text


def users(tmp_path, anonymous=Anonymous.REFUSED):
    stored = hash_password(b"secret")
    names = "anna viewer", "otto operator", "jörg: müller@home viewer"
    path = written(tmp_path / "users", *(f"{name} {stored}" for name in names))
    return UsersAt(Users(path), anonymous)


@pytest.mark.event_loop("uvloop")
async def test_local_users_log_in(tmp_path, monkeypatch, quick_hashes):
    monkeypatch.setattr("flockmq.features.http.server.CHECK_S", 0.01)

    async def story(server):
        answer = await ask(server, "/who")
        assert answer.status == 401
        assert answer.headers["www-authenticate"].startswith("Basic ")
        anna, otto = login("anna", "secret"), login("otto", "secret")
        assert (await ask(server, "/who", headers=anna)).json == ["user anna (viewer)", False]
        joerg = login("jörg: müller@home", "secret")
        assert (await ask(server, "/who", headers=joerg)).status == 200
        assert (await ask(server, "/act", "POST", headers=anna)).status == 403
        assert (await ask(server, "/act", "POST", headers=otto)).status == 200
        assert (await ask(server, "/who", headers=login("otto", "wrong"))).status == 401
        assert (await ask(server, "/open")).status == 200
        # An open connection ends when its user is removed.
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(request_bytes("/who", headers=anna))
        assert (await read_answer(reader)).status == 200
        written(tmp_path / "users")
        assert await reader.read() == b""
        writer.close()

    await run(story, tmp_path, users=users(tmp_path))


@pytest.mark.event_loop("uvloop")
async def test_users_whom_the_acl_gives_only_some_topics_get_no_pages(tmp_path, quick_hashes):
    lines = [f"{name} device {hash_password(b'secret')}" for name in ("board", "house")]
    acl = "[acl]", "user board", "topic board/#", "user house", "topic #"
    path = written(tmp_path / "users", *lines, *acl)

    async def story(server):
        assert (await ask(server, "/who", headers=login("board", "secret"))).status == 403
        assert (await ask(server, "/who", headers=login("house", "secret"))).status == 200

    await run(story, tmp_path, users=UsersAt(Users(path)))


@pytest.mark.event_loop("uvloop")
async def test_anonymous_viewers_only_read(tmp_path, quick_hashes):
    async def story(server):
        assert (await ask(server, "/who")).status == 200
        assert (await ask(server, "/act", "POST")).status == 403

    await run(story, tmp_path, users=users(tmp_path, Anonymous.VIEWER))


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_other_addresses_need_a_certificate_or_a_password(
    tmp_path, monkeypatch, quick_hashes
):
    monkeypatch.setattr("flockmq.features.http.server.CHECK_S", 0.01)
    fleet = FleetIdentities(tmp_path)
    tls = fleet.tls("a")
    nobody, viewer = client_context(fleet), client_context(fleet, "desk")
    operator = client_context(fleet, "boss", Role.OPERATOR)

    async def story(server):
        assert (await ask(server, "/who", ssl=nobody)).status == 401
        assert (await ask(server, "/open", ssl=nobody)).status == 200
        anna = login("anna", "secret")
        assert (await ask(server, "/who", ssl=nobody, headers=anna)).status == 200
        assert (await ask(server, "/act", "POST", ssl=viewer)).status == 403
        assert (await ask(server, "/act", "POST", ssl=operator)).json == ["operator boss", True]
        # An open connection ends when its certificate is revoked.
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", server.port, ssl=viewer, server_hostname="a"
        )
        writer.write(request_bytes("/who"))
        assert (await read_answer(reader)).status == 200
        tls.trust.adopt_revocations(fleet.revoke("desk"))
        assert await reader.read() == b""
        writer.close()
        assert (await ask(server, "/who", ssl=viewer)).status == 401

    await run(story, tmp_path, host="0.0.0.0", tls=tls, users=users(tmp_path))


@pytest.mark.event_loop("uvloop")
@pytest.mark.parametrize("has_users", [False, True])
async def test_certificate_of_a_relay_is_no_login(tmp_path, quick_hashes, has_users):
    fleet = FleetIdentities(tmp_path)
    relay = client_context(fleet, "relay")
    relay.set_alpn_protocols([runpy.run_path(str(ROOT / "deploy/compose/relay.py"))["RELAY_ALPN"]])

    async def story(server):
        assert (await ask(server, "/who", ssl=relay)).status == (401 if has_users else 200)
        assert (await ask(server, "/who", ssl=relay, headers=login("anna", "secret"))).status == 200

    logins = {"users": users(tmp_path)} if has_users else {}
    await run(story, tmp_path, host="0.0.0.0", tls=fleet.tls("a"), **logins)


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_usual_clients_accept_the_certificate(tmp_path):
    """They check its dates and the host name, as Prometheus does."""
    fleet = FleetIdentities(tmp_path, now_ms=time.time_ns() // 1_000_000)
    tls = fleet.tls("a")
    trusting = ssl.create_default_context(cafile=fleet.authority / "ca.pem")

    async def story(server):
        assert (await ask(server, "/open", ssl=trusting, host="a:8080")).status == 200

    await run(story, tmp_path, host="0.0.0.0", tls=tls)


@pytest.mark.slow
@pytest.mark.event_loop("uvloop")
async def test_renewed_certificate_is_served_at_once(tmp_path):
    fleet = FleetIdentities(tmp_path)
    tls = fleet.tls("a")

    async def serial(server):
        _, writer = await asyncio.open_connection(
            "127.0.0.1", server.port, ssl=client_context(fleet, "desk"), server_hostname="a"
        )
        found = writer.get_extra_info("peercert")["serialNumber"]
        writer.transport.abort()
        return found

    async def story(server):
        before = await serial(server)
        assert tls.trust.adopt_certificate(fleet.renew("a", fleet.now_ms + 1_000_000))
        assert await serial(server) != before

    await run(story, tmp_path, host="0.0.0.0", tls=tls)


@pytest.mark.event_loop("uvloop")
async def test_taken_port_is_reported_and_tried_again(tmp_path, monkeypatch):
    monkeypatch.setattr("flockmq.features.http.port_opener.RETRY_S", 0.01)
    other = socket.create_server(("127.0.0.1", 0))
    port = other.getsockname()[1]

    async def story(server):
        assert "another program uses it" in server.report().problem
        other.close()
        await until(lambda: server.port == port, "the port")
        assert not server.report().problem
        assert (await ask(server, "/who")).status == 200

    await run(story, tmp_path, port=port)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('host = "0.0.0.0"', r"\[http\] host 0.0.0.0 can be reached from other machines"),
        ("port = 1883", r"port in \[broker\] and port in \[http\] are both 1883"),
    ],
)
def test_configuration_that_cannot_work_is_refused(tmp_path, text, problem):
    path = tmp_path / "device.toml"
    path.write_text(f'device = "a"\n[http]\n{text}\n')
    with pytest.raises(ConfigError, match=problem):
        load(path)

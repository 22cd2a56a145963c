"""The dashboard in a browser with logins: directly, over HTTPS, and behind a reverse proxy."""

import asyncio
import contextlib
import shutil
import socket
import subprocess

import pytest

from flockmq.device import Device
from flockmq.features.http.part import HttpPart
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import Role
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.program import output_of

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("quick_hashes")]

ANNA = {"username": "anna", "password": "long-secret"}
PHONE = {"width": 390, "height": 844}


@pytest.fixture
def config(tmp_path):
    users = tmp_path / "users"
    output_of("user", "add", "anna", "--role", "operator", "--file", users, given="long-secret\n")
    return {
        "device": "a", "state": str(tmp_path / "state"), "broker": {"port": 0}, "http": {"port": 0},
        "users": {"file": str(users)},
    }  # fmt: skip


@pytest.fixture
def fleet(tmp_path):
    return FleetIdentities(tmp_path, now_ms=wall_ms())


@pytest.fixture
def https_config(config, fleet):
    config["http"]["host"] = "0.0.0.0"
    return config | {"tls": {"identity": str(fleet.join("a")), "host": "127.0.0.1", "port": 0}}


def port_of(device):
    return device._parts.require(HttpPart).port


async def check_dashboard(page, device, who="user anna (operator)"):
    """Check that the live feed and an action work, and that no login counts as refused."""
    await page.get_by_role("heading", name="All is well").wait_for()
    await page.get_by_text(f"logged in as {who}").wait_for()
    await page.get_by_role("button", name="Publish…").click()
    await page.get_by_label("Topic", exact=True).fill("home/lamp")
    await page.get_by_role("button", name="Publish", exact=True).click()
    await page.get_by_text("Published, and stored").wait_for()
    await page.keyboard.press("Escape")
    await page.locator("#events").get_by_text(f"{who} published on home/lamp").wait_for()
    assert device.node.clients.counters.logins_refused == 0


@pytest.mark.long
def test_changed_password_asks_for_a_new_login(in_browser, config):
    async def story(page):
        async with Device(config) as device:
            await page.goto(f"http://127.0.0.1:{port_of(device)}")
            await check_dashboard(page, device)
            change = "user", "add", "anna", "--file", config["users"]["file"]
            await asyncio.to_thread(output_of, *change, given="another-secret\n")
            await page.get_by_role("heading", name="Log in again").wait_for()
            async with page.expect_response(lambda answer: answer.status == 401):
                await page.get_by_role("button", name="Log in").click()

    in_browser(story, http_credentials=ANNA)


@pytest.mark.long
def test_password_over_https(in_browser, https_config):
    async def story(page):
        async with Device(https_config) as device:
            await page.goto(f"https://127.0.0.1:{port_of(device)}")
            await check_dashboard(page, device)
            assert not device.report()["problems"], "a browser's distrust is no fault of a device"

    in_browser(story, http_credentials=ANNA, ignore_https_errors=True)


@pytest.mark.long
def test_client_certificate_until_it_is_revoked(chromium, in_browser, https_config, fleet):
    runner, _ = chromium
    desk, device = fleet.join("desk", Role.OPERATOR), Device(https_config)

    async def story(page):
        await page.goto(origin)
        await check_dashboard(page, device, "operator desk")
        device._context.tls.trust.adopt_revocations(fleet.revoke("desk"))
        await page.get_by_role("heading", name="Log in again").wait_for()

    stack = contextlib.AsyncExitStack()
    runner.run(stack.enter_async_context(device))
    try:
        origin = f"https://127.0.0.1:{port_of(device)}"
        own = {"origin": origin, "certPath": desk / "own.pem", "keyPath": desk / "own.key"}
        in_browser(story, client_certificates=[own], ignore_https_errors=True)
    finally:
        runner.run(stack.aclose())


@contextlib.contextmanager
def haproxy(identity, port):
    """Serve a port over HTTPS below /rover/, and return that address."""
    certificate, config = identity / "proxy.pem", identity / "haproxy.cfg"
    certificate.write_text((identity / "own.pem").read_text() + (identity / "own.key").read_text())
    with socket.create_server(("127.0.0.1", 0)) as front:
        config.write_text(
            f"""
            defaults
                mode http
                retries 0
                timeout connect 1m
                timeout client 1m
                timeout server 1m
            listen dashboard
                bind fd@{front.fileno()} ssl crt {certificate}
                option forwardfor
                http-request replace-path /rover/(.*) /\\1
                server a 127.0.0.1:{port}
        """.rstrip(" ")
        )
        with subprocess.Popen(["haproxy", "-f", config], pass_fds=[front.fileno()]) as proxy:
            try:
                yield f"https://127.0.0.1:{front.getsockname()[1]}/rover/"
            finally:
                proxy.kill()


@pytest.mark.skipif(shutil.which("haproxy") is None, reason="haproxy is not installed")
def test_phone_behind_a_reverse_proxy_marks_stale_data_wherever_it_is_scrolled_to(
    in_browser, config, fleet
):
    async def story(page):
        with contextlib.ExitStack() as stack:
            async with Device(config) as device:
                await page.goto(stack.enter_context(haproxy(fleet.join("proxy"), port_of(device))))
                await check_dashboard(page, device)
                await page.locator("#topics").scroll_into_view_if_needed()
                assert await page.locator("#stale").is_hidden()
            async with page.expect_response(lambda answer: answer.status == 503):
                await page.get_by_text("No connection. This data is from").wait_for()
            box = await page.locator("#stale").bounding_box()
            assert 0 <= box["y"] <= PHONE["height"] - box["height"]
            assert await page.evaluate("scrollY") > 0

            await page.get_by_role("button", name="Publish…").click()
            await page.get_by_label("Topic", exact=True).fill("home/lamp")
            await page.get_by_role("button", name="Publish", exact=True).click()
            await page.locator("#sheet").get_by_text("The device is not responding.").wait_for()

    in_browser(story, http_credentials=ANNA, ignore_https_errors=True, viewport=PHONE)

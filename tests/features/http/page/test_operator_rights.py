"""Only an operator uses the operator's key of a page, or releases a robot there."""

from base64 import b64encode

import aiohttp
import pytest

from flockmq.device import Device
from flockmq.features.http.part import HttpPart
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import Role
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.program import output_of

REQUESTS = {
    "save": {"device": "a", "values": {"press": []}},
    "previous": {"model": "speed", "version": "2"},
    "rollback": {"model": "speed", "version": "2", "to": "1"},
    "release": {"device": "a"},
}


@pytest.fixture
def config(tmp_path, quick_hashes):
    for user, role in ("board", "device"), ("guest", "viewer"), ("admin", "operator"):
        output_of(
            "user", "add", user, "--role", role, "--file", tmp_path / "users", given="long-secret\n"
        )
    return {
        "device": "a", "state": str(tmp_path / "state"), "broker": {"port": 0}, "http": {"port": 0},
        "users": {"file": str(tmp_path / "users"), "anonymous": "device"},
    }  # fmt: skip


async def forbidden(device, user):
    page = f"http://127.0.0.1:{device._parts.require(HttpPart).port}/page"
    headers = (
        {"Authorization": "Basic " + b64encode(f"{user}:long-secret".encode()).decode()}
        if user
        else {}
    )
    found = set()
    for path, request in REQUESTS.items():
        async with aiohttp.request(
            "POST", f"{page}/{path}", json=request, headers=headers
        ) as answer:
            if answer.status == 403:
                found.add(path)
                assert user == "guest" or "--role operator" in await answer.text()
    return found


@pytest.mark.slow
async def test_operators_key_serves_only_users_with_that_role(tmp_path, config):
    fleet = FleetIdentities(tmp_path, now_ms=wall_ms())
    config["http"]["operator"] = str(fleet.join("desk", Role.OPERATOR))
    config["tls"] = {"identity": str(fleet.join("a")), "host": "127.0.0.1", "port": 0}
    async with Device(config) as device:
        for user in "board", "guest", None:
            assert await forbidden(device, user) == set(REQUESTS)
        assert not await forbidden(device, "admin")


async def test_board_saves_but_releases_no_robot_in_a_fleet_without_certificates(config):
    async with Device(config) as device:
        assert await forbidden(device, "board") == {"release"}
        assert await forbidden(device, "guest") == set(REQUESTS)
        assert not await forbidden(device, None)

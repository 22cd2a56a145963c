"""`flockmq fleet remove` ends a membership, or says which step is missing."""

import asyncio

import pytest

from flockmq.device import Device
from flockmq.testing import LocalFleet, until
from flockmq_agent.fleet.catch_up.part import CatchUpPart
from flockmq_broker.api.security import pem_payload
from flockmq_broker.base.runtime.wall_clock import wall_ms
from flockmq_broker.security.identity.member import DAY_MS, Role
from tests.broker.security.identity.fleet import FleetIdentities
from tests.support.program import assert_one_line, run_cli

pytestmark = pytest.mark.slow


async def call(*words):
    return await asyncio.to_thread(run_cli, *words)


async def until_absent(device, name):
    await until(lambda: device.world.snapshot().members[name].state != "up", f"the end of {name}")


async def test_running_device_is_not_removed(tmp_path):
    (tmp_path / "rover.toml").touch()
    async with LocalFleet() as fleet:
        r1 = await fleet.add_device({"device": "r1", "swarm": str(tmp_path)})
        await fleet.add_device({"device": "r2", "swarm": str(tmp_path)})
        await until(lambda: "r2" in r1.world.snapshot().peers, "a heartbeat of r2")
        at = "-p", r1.port
        assert_one_line(await call("fleet", "remove", "r2", *at), "still running.*switch it off")
        await fleet.kill("r2")
        await until_absent(r1, "r2")
        assert (
            "run `flockmq fleet remove r2`" in (await call("swarm", "stop", *at, "--within", 1)).out
        )
        assert "r2 is removed" in (await call("fleet", "remove", "r2", *at)).out
        assert (await call("swarm", "stop", *at)).code == 0


async def test_rover_with_a_certificate_is_a_member_until_it_is_revoked_and_removed(tmp_path):
    def rover(name, *others):
        dialled = [
            {"name": each.node.device, "host": "127.0.0.1", "port": each.node.link_port}
            for each in others
        ]
        tls = {"identity": str(identities.join(name)), "host": "127.0.0.1", "port": 0}
        keys = {"site": "town", "state": tmp_path / f"state-{name}", "broker": {"port": 0}}
        return Device({"device": name, "swarm": tmp_path, "tls": tls, "neighbour": dialled} | keys)

    def remedies():
        return [each["do"] for each in r1.report()["problems"] if each["device"] == "r2"]

    (tmp_path / "rover.toml").touch()
    identities = FleetIdentities(tmp_path, now_ms=wall_ms() - DAY_MS)
    async with rover("r1") as r1:
        at = "-p", r1.node.link_port, "--identity", identities.join("desk", Role.OPERATOR)
        async with rover("r2", r1):
            await until(lambda: "r2" in r1.world.snapshot().peers, "a heartbeat of r2")
        await until_absent(r1, "r2")
        assert_one_line(await call("fleet", "remove", "r2", *at), "first run `flockmq fleet revoke")

        await r1.node.publish("flock/v1/town/revocation/town", pem_payload(identities.revoke("r2")))
        await until(lambda: any("fleet remove r2" in each for each in remedies()), "the advice")
        assert "not confirmed by r2" in (await call("swarm", "stop", *at, "--within", 1)).err

        assert "r2 is removed" in (await call("fleet", "remove", "r2", *at)).out
        for verb in "stop", "go":
            done = await call("swarm", verb, *at)
            assert done.code == 0 and "r2" not in done.out
        await until(lambda: not remedies(), "the end of the problem")
        assert not r1._parts.require(CatchUpPart).has_fleet()

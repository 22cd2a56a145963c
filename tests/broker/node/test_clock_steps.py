"""A step of the wall clock changes the lifetime of no stored message, wherever the message waits."""

import asyncio
import time
from contextlib import contextmanager

import pytest

from flockmq.testing.network import Network
from flockmq_broker.mesh.wire.expiry import expiry_ms, with_expiry
from flockmq_broker.mqtt.client_packets import Will
from flockmq_broker.mqtt.packets import string_field
from flockmq_broker.node.node import BrokerNode
from flockmq_broker.server.clients.queues.queued_message import (
    expires_flags,
    left_ms,
    postpone_expiries,
)
from flockmq_broker.server.clients.routing import persistence
from flockmq_broker.server.clients.wills.will import RegisteredWill
from flockmq_broker.storage.delivery_log.entry import LogEntry
from flockmq_broker.storage.delivery_log.losses import CursorKind
from flockmq_broker.storage.store.commits import Durability
from flockmq_broker.storage.store.session_journal import StoredMessage, StoredSession
from flockmq_broker.storage.store.state_store import Store
from tests.broker.node.machine_clocks import UPTIME_S, MachineClocks

LIFETIME_S, HOUR_S, DAY_S = 600, 3_600, 86_400
PLACES = ("own bundle", "relayed bundle", "retained value", "queue", "delivery log")


class Machine(MachineClocks):
    """The clocks of a machine, and the node on it."""

    def __init__(self, monkeypatch, folder):
        super().__init__(monkeypatch)
        self._folder = folder

    async def start(self, name="a"):
        store = Store(self._folder / name, relay_log_on_disk=True)
        node = BrokerNode(name, store, port=0, durability=Durability.PROCESS)
        await node.start()
        return node

    async def start_with_messages(self):
        """Start the node, and leave a message that expires in each of the PLACES."""
        node, other = await self.start(), await self.start("b")
        network, properties = Network(), with_expiry(LIFETIME_S)
        network.nodes.update(a=node, b=other)
        network.connect([("a", "b")])
        await asyncio.sleep(1)
        session = persistence.adopt(
            node.clients.router, StoredSession("away", False, {}, [], set())
        )
        session.queue.add(1 << 1 | expires_flags(properties), string_field("t"), b"x")
        other.publish_nowait("t", b"x", qos=1, retained=True, properties=properties)
        await asyncio.sleep(0.1)
        network.remove("b")
        await other.stop()
        node.publish_nowait("own", b"x", qos=1, properties=properties)
        entry = LogEntry(0, 0, b"", "t", b"x", 1, "a", 1, properties=properties)
        node.clients.log.append([node.clients.log.open(CursorKind.CLIENT, "away")], entry)
        await asyncio.sleep(0.1)
        return node

    async def lifetimes_s(self):
        """Start the node, and return the remaining lifetimes in the PLACES. Then stop it."""
        node = await self.start()
        try:
            now_ns, state = time.monotonic_ns(), node._mesh._state
            bundles = {
                each.header.origin: each.remaining_ms(now_ns)
                for each in state.log.all()
                if each.header.lifetime_ms
            }
            queued = node.clients.router.sessions["away"].queue.messages
            logged = (await node.clients.log.cursors[CursorKind.CLIENT, "away"].read(0)).entries
            retained_ms = ((state.retained.expires_ns("t") or 0) - now_ns) // 10**6
            found = (
                bundles.get("a", 0),
                bundles.get("b", 0),
                retained_ms,
                sum(left_ms(flags) for flags, *_ in queued),
                sum(expiry_ms(entry.properties) for entry in logged),
            )
        finally:
            await node.stop()
        return {place: max(0, ms / 1000) for place, ms in zip(PLACES, found, strict=True)}


@contextmanager
def machine_in(folder):
    """Yield a machine. Its patches end before virtual time does, which those of the fixture `monkeypatch` would not."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        yield Machine(monkeypatch, folder)


def about(left_s):
    return pytest.approx(dict.fromkeys(PLACES, left_s), abs=3)


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize("noticed", [True, False], ids=["while running", "just before the stop"])
@pytest.mark.parametrize("step_s", [90, HOUR_S, 50 * 365 * DAY_S])
async def test_forward_step_before_a_restart_changes_no_lifetime(tmp_path, step_s, noticed):
    with machine_in(tmp_path) as machine:
        node = await machine.start_with_messages()
        await asyncio.sleep(0 if noticed else 10)
        machine.skew_s = step_s
        await asyncio.sleep(10 if noticed else 0)
        await node.stop()
        for passed_s in (110, 210):
            await asyncio.sleep(100)
            assert await machine.lifetimes_s() == about(LIFETIME_S - passed_s)


@pytest.mark.virtual_time
async def test_clock_that_booted_ahead_may_be_corrected_while_no_process_runs(tmp_path):
    """Expiry times from before the boot are true dates, so they must not follow this backward step."""
    with machine_in(tmp_path) as machine:
        await (await machine.start_with_messages()).stop()
        await asyncio.sleep(190)
        machine.skew_s = LIFETIME_S // 2
        machine.reboot(UPTIME_S)
        node = await machine.start()
        node.publish_nowait("later", b"x", qos=1)  # its commit stores the clock's offset
        await asyncio.sleep(10)
        await node.stop()
        machine.skew_s = 0
        left_s = await machine.lifetimes_s()
        for place in "own bundle", "relayed bundle", "retained value":
            assert left_s[place] == pytest.approx(LIFETIME_S - 200, abs=3)


@pytest.mark.virtual_time
async def test_clock_that_was_set_back_while_stopped_may_be_corrected_by_a_reboot(tmp_path):
    """If expiry times had followed the backward step, its correction would count as time without power."""
    with machine_in(tmp_path) as machine:
        await (await machine.start_with_messages()).stop()
        machine.skew_s, machine.is_synchronised = -HOUR_S, False
        node = await machine.start()
        node.publish_nowait("later", b"x", qos=1)
        await asyncio.sleep(10)
        await node.stop()
        await asyncio.sleep(90)
        machine.skew_s, machine.is_synchronised = 0, True
        machine.reboot()
        left_s = await machine.lifetimes_s()
        for place in "own bundle", "relayed bundle", "retained value":
            assert left_s[place] == pytest.approx(LIFETIME_S - 100, abs=3)


@pytest.mark.virtual_time
async def test_backward_step_shortens_no_lifetime(tmp_path):
    with machine_in(tmp_path) as machine:
        await (await machine.start_with_messages()).stop()
        for machine.skew_s in (-HOUR_S, 0):
            await asyncio.sleep(100)
            assert min((await machine.lifetimes_s()).values()) > LIFETIME_S - 203


@pytest.mark.virtual_time
@pytest.mark.parametrize("uptime_s", [UPTIME_S, DAY_S])
async def test_time_while_the_machine_was_off_counts_after_a_step(tmp_path, uptime_s):
    with machine_in(tmp_path) as machine:
        node = await machine.start_with_messages()
        machine.skew_s = HOUR_S
        await asyncio.sleep(10)
        await node.stop()
        await asyncio.sleep(200)
        machine.reboot(uptime_s)
        assert await machine.lifetimes_s() == about(LIFETIME_S - 210)


@pytest.mark.virtual_time
async def test_time_while_the_machine_was_off_does_not_count_if_its_clock_lagged(tmp_path):
    """The machine has no time until its second boot."""
    with machine_in(tmp_path) as machine:
        machine.skew_s, machine.is_synchronised = -30 * 365 * DAY_S, False
        await (await machine.start_with_messages()).stop()
        await asyncio.sleep(200)
        machine.skew_s, machine.is_synchronised = 0, True
        machine.reboot()
        for _ in range(2):
            assert await machine.lifetimes_s() == about(LIFETIME_S - UPTIME_S)


@pytest.mark.virtual_time
@pytest.mark.parametrize("step_s", [0, HOUR_S])
async def test_suspension_while_no_process_runs_counts_as_time(tmp_path, step_s):
    with machine_in(tmp_path) as machine:
        machine.suspend(DAY_S)
        await (await machine.start_with_messages()).stop()
        machine.skew_s += step_s
        for passed_s in (200, 400):
            machine.suspend(200)
            assert await machine.lifetimes_s() == about(LIFETIME_S - passed_s)


@pytest.mark.slow_cases
@pytest.mark.virtual_time
@pytest.mark.parametrize("passed_s", [200, 2 * LIFETIME_S])
@pytest.mark.parametrize("step_s", [40, 365 * DAY_S])
async def test_reverted_clock_step_renews_no_stored_expiry_time(tmp_path, step_s, passed_s):
    with machine_in(tmp_path) as machine:
        node = await machine.start_with_messages()
        for machine.skew_s in (step_s, 0):
            await asyncio.sleep(10)
        await node.stop()
        await asyncio.sleep(passed_s - 20)
        assert await machine.lifetimes_s() == about(max(0, LIFETIME_S - passed_s))


@pytest.mark.virtual_time
async def test_time_while_the_machine_was_off_counts_with_a_real_time_clock_alone(tmp_path):
    """The first reboot is so quick that the clock seems to have stood still, and nothing synchronises it."""
    with machine_in(tmp_path) as machine:
        machine.is_synchronised = False
        await asyncio.sleep(100)
        node = await machine.start()
        node.publish_nowait("own", b"x", qos=1)
        await asyncio.sleep(1)
        await node.stop()
        await asyncio.sleep(40)
        machine.reboot()
        await (await machine.start_with_messages()).stop()
        machine.skew_s = 7 * DAY_S
        machine.reboot()
        assert await machine.lifetimes_s() == about(0)


def test_step_does_not_change_the_delay_of_a_stored_will():
    will = RegisteredWill("client", "client", Will("w", b"lost", 1, False, delay_s=60), 10, 1)
    name, serial, keep_alive_s, _, flags, *content = will.stored
    stored = StoredSession(
        name, False, {}, [StoredMessage(serial, keep_alive_s, flags, *content)], set()
    )
    assert postpone_expiries(stored, 90_000) == stored


@pytest.mark.virtual_time
@pytest.mark.parametrize("has_battery", [False, True])
async def test_later_time_after_a_reboot_is_trusted_only_with_a_battery(tmp_path, has_battery):
    with machine_in(tmp_path) as machine:
        await (await machine.start_with_messages()).stop()
        machine.skew_s, machine.is_synchronised, machine.has_battery = 300, False, has_battery
        machine.reboot()
        for _ in range(2):
            node = await machine.start()
            node.publish_nowait("later", b"x", qos=1)
            await node.stop()
            assert node.clock_state.may_lag != has_battery

"""A board: a machine with a disk, which runs a whole `flockmq.Device` of some release."""

from __future__ import annotations

import asyncio
import shutil
import time
from functools import cache
from math import inf
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Protocol, TypeVar

from sim.devices.disk import Disk
from sim.devices.machines import UPTIME_NS, Process
from sim.devices.tcp import LATENCY_S, PORT
from sim.lives.agents import AgentClient
from sim.lives.clocks import ClockRecord, WrongTime
from sim.lives.programs import DOOR_RULE, OrderReader, Turnstile
from sim.lives.system import TLS_PORT
from sim.lives.view import origins_reported_missing, written_values

if TYPE_CHECKING:
    from collections.abc import Callable
    from contextlib import ExitStack
    from pathlib import Path

    from flockmq.device import Device
    from sim.devices.ledger import Ledger
    from sim.devices.machines import Machine
    from sim.devices.releases import Release
    from sim.devices.tcp import Network
    from sim.lives.history import History
    from sim.lives.view import Key
    from sim.lives.write import Holdings, Write

__all__ = ["CLOCK_UNSTORED_S", "UNSTORED_S", "Board", "Image"]

T = TypeVar("T")

UNSTORED_S: Final = {"stop": 0.0, "kill": 1.5, "power": 6.0}
"""By the way in which a process ends: for how long a device may have shown a value without having stored it."""
BOOT_S: Final = 0.3
"""The time for a boot without the right time. The device then continues 250 ms after its last stamp, since no real
board reboots faster; an instant boot would put its clock ahead."""
CLOCK_UNSTORED_S: Final = 10 + UNSTORED_S["power"]
"""How old the time on a device's disk can be after a power cut, since an idle device stores it every 10 s."""
HEARD_S: Final = 6.0
"""For how long a device can count as alive after it was last heard."""
UNSAVED_S: Final = 1, 30, 60, 1_800
"""How old the saved time is when a board is switched off. systemd-timesyncd saves it each minute, and fake-hwclock each
hour."""


class Image(NamedTuple):
    """A copy of a disk."""

    folder: Path
    holdings: Holdings
    joined_s: float


class Surroundings(Protocol):
    """What a board needs of its `Fleet`, which documents the attributes."""

    folder: Path
    tags: str
    cleanup: ExitStack
    ledger: Ledger
    history: History
    network: Network
    next_number: Callable[[], int]
    retired: dict[str, Write]
    readers: list[tuple[str, OrderReader]]
    has_rule: bool
    has_real_time_clocks: bool
    wrong_clocks: int

    def neighbours_of(self, board: Board) -> list[Board]:
        """Return the boards that a board dials."""


class Board:
    """One device of the fleet, across its starts, disks and releases."""

    process: Process
    device: Device
    turnstile: Turnstile

    def __init__(
        self, fleet: Surroundings, machine: Machine, code: Release, *, is_leaf: bool
    ) -> None:
        self.name, self.machine, self.is_leaf = machine.name, machine, is_leaf
        self.release = code
        self.disk = Disk(fleet.folder / self.name)
        self.disk.folder.mkdir(parents=True)
        self.holdings: Holdings = {}
        self.backup: Image | None = None
        self.is_running = False
        self.started_s = self._ended_s = 0.0
        self.lost_state_s = -inf
        self.joined_s = inf
        """When the device was first seen to hear another one, since its disk was empty."""
        self.in_reach_s = 0.0
        """For how long the device has run, in all, while the network connected it to another one that ran."""
        self.met_s: dict[str, float] = {}
        """By another board: when both last ran while the network connected them."""
        self.reunited_s: dict[str, float] = {}
        """By another board: when the two last met after more than ten days."""
        self.dropped_keys: set[Key] = set()
        """What a defect of the present process drops."""
        self.has_heard_time = False
        """Whether the present process has been linked to a board with the right time."""
        self.can_notice_lag = True
        """Whether the device can tell that its clock is behind: it has booted so, and its disk has a later time."""
        self.clock = ClockRecord()
        self._fleet = fleet
        self.reader = self._new_reader()

    def __str__(self) -> str:
        return f"{self.name} ({self.release.name}{', a leaf' * self.is_leaf})"

    @property
    def identity(self) -> Path:
        """The identity folder."""
        return self.disk.folder / "identity"

    @property
    def clock_error_s(self) -> float:
        """By how much the wall clock is ahead."""
        return self.machine.wall_offset_ns / 1e9

    def has_had_right_time(self) -> bool:
        """Return whether the process has had the right time for so long that all who still hear it have got that."""
        set_s = self.clock.correction.at_s if self.clock.correction else 0
        right_s = self._fleet.ledger.now() - max(set_s, self.started_s)
        return not self.clock_error_s and right_s > HEARD_S

    def wrong_time(self) -> WrongTime:
        """Return the present error of the clock, for its record."""
        return WrongTime(self._fleet.ledger.now(), abs(self.clock_error_s))

    async def switch_on(self) -> None:
        """Boot the machine, unless it has power."""
        if self.machine.has_power:
            return
        now = self._fleet.ledger.now
        self.machine.has_clock_battery = (
            self._fleet.has_real_time_clocks and self.clock_error_s >= 0
        )
        if not self._fleet.has_real_time_clocks:
            await self._boot_with_saved_time()
        elif self.clock_error_s < 0:  # a clock without a battery has stood still
            await asyncio.sleep(BOOT_S)
            self.machine.wall_offset_ns -= round((now() - self._ended_s) * 1e9)
        elif self.clock_error_s > 0:
            self.clock.boots_ahead.append(self.wrong_time())
            if (
                self._fleet.wrong_clocks == 1 == len(self.clock.boots_ahead)
                and not self.clock.power_cuts
            ):
                self.clock.dated_boot = self.clock.boots_ahead[0]
        has_lagged = any(cut.at_s == self._ended_s for cut in self.clock.lagging_cuts)
        if has_lagged or not self._fleet.has_real_time_clocks:
            break_s = now() - self._ended_s + CLOCK_UNSTORED_S
            self.clock.missed_breaks.append(boot := WrongTime(now(), break_s))
            if self.clock.can_correct_break:
                self.clock.dated_breaks.append(boot)
        self.machine.restore_power()
        self.clock.boots_s.append(now())

    async def _boot_with_saved_time(self) -> None:
        """Take as long as a Pi's boot, at whose beginning the clock continues from the time that was last saved."""
        now, earliest_s = self._fleet.ledger.now, self._ended_s + UPTIME_NS / 1e9
        await asyncio.sleep(earliest_s - now())
        missed_s = now() - earliest_s + self.machine.random.choice(UNSAVED_S)
        self.clock.can_correct_break = not (
            self.clock_error_s or self.clock.unstored_error_s(self._ended_s)
        )
        self.machine.wall_offset_ns -= round(missed_s * 1e9)
        self.can_notice_lag = True
        self._fleet.wrong_clocks += 1

    async def start(self) -> None:
        """Start the device and its programs."""
        await self.switch_on()
        self.process, self.started_s = Process(self.machine), self._fleet.ledger.now()
        if self.clock_error_s < 0 and not self.can_notice_lag:
            self.clock.starts_behind.append(self.wrong_time())
        await self.process.spawn(self._start())
        self.is_running = True

    async def end(self, how: str, *, switches_off: bool = False) -> None:
        """End the process in a way of UNSTORED_S, if there is one. A stop that `switches_off` is a shutdown."""
        if not self.is_running:
            return
        self.observe()
        self.clock.dated_boot, self.clock.can_correct_break = None, False
        loses_power = switches_off or how == "power"
        if loses_power and self._fleet.has_real_time_clocks:
            self._note_misdated_cut()
        if how == "stop":
            await self.process.spawn(self.device.stop())
            await asyncio.sleep(0)  # the transports report their ends
        self.is_running, self.machine.has_power = False, not loses_power
        self.process.pause()
        self._fleet.network.end_process(self.process)
        self.disk.leave(self.machine.random if how == "power" else None)
        self._ended_s, self.dropped_keys = self._fleet.ledger.now(), set()
        self.has_heard_time = False
        stored_s = max(self.started_s, self._ended_s - UNSTORED_S[how])
        self.holdings = {
            each: at_s
            for each, at_s in self.holdings.items()
            if at_s <= stored_s and self._stores(each)
        }

    def _note_misdated_cut(self) -> None:
        """Note a power cut if the device or its disk has a wrong time."""
        notices_lag = self.clock_error_s < 0 and self.can_notice_lag
        if self.clock_error_s and not (notices_lag and self.hears()):
            self.clock.power_cuts.append(cut := self.wrong_time())
            if notices_lag:
                self.clock.lagging_cuts.append(cut)
        now_s = self._fleet.ledger.now()
        if error_s := self.clock.unstored_error_s(now_s):
            self.clock.power_cuts.append(WrongTime(now_s, error_s))

    def _stores(self, write: Write) -> bool:
        """Return whether a write outlasts the process. Only their origin stores readings and obstacles."""
        return write.key.kind not in {"reading", "obstacle"} or (write.device == self.name)

    def read(self, reader: Callable[[Device], T]) -> T:
        """Read from the device in its own process."""
        return self.process.context.run(reader, self.device)

    def hears(self) -> set[str]:
        """Return the other devices that are alive for this one."""
        return set(self.read(lambda device: device.world.snapshot().alive(time.monotonic_ns())))

    def observe(self) -> None:
        """Note which writes the device shows, and which orders it has delivered or reports as missing."""
        history, reader, now_s = self._fleet.history, self.reader, self._fleet.ledger.now()
        if self.read(lambda device: device.world.snapshot().peers):
            self.joined_s = min(self.joined_s, now_s)
        history.note_evictions(self.name, view := self.read(written_values))
        history.note_fetched_again(self.name, self.holdings, view, now_s)
        # Stored readings wait until the device has noticed the right time, so their absence shows no deletion.
        may_wait = self.clock_error_s or self.clock.unstored_error_s(now_s)
        history.observe(self.holdings, view, now_s, self.name if may_wait else "")
        for name, removal in self._fleet.retired.items():
            if name not in self.read(lambda device: device.world.snapshot().status):
                self.holdings.setdefault(removal, now_s)
        origins = self.read(lambda device: origins_reported_missing(device, reader.client_id))
        for number, write in history.orders.items():
            if number in reader.received_in_connection:
                self.holdings.setdefault(write, now_s)
            elif write.device in origins:
                reader.reported_s.setdefault(number, now_s)

    async def publish(
        self, topic: str, payload: bytes, *, retain: bool = False, qos: Literal[0, 1] = 1
    ) -> None:
        """Publish, and at QoS 1 wait for the acknowledgement."""
        await self.process.spawn(self.device.publish(topic, payload, qos=qos, retain=retain))

    async def connect_agent(self, *operations: tuple[str, bytes]) -> AgentClient:
        """Start an agent, and return once it has sent its operations."""
        return await self._connect(AgentClient(operations))

    async def connect_held_agent(self, *operations: tuple[str, bytes]) -> AgentClient:
        """Start an agent, and return once its operations have arrived. The device reads them at their `release`."""
        client = await self._connect(AgentClient(operations, is_held=True))
        await asyncio.sleep(max(LATENCY_S))
        return client

    async def _connect(self, client: AgentClient) -> AgentClient:
        await self.process.spawn(self._fleet.network.connect(self.machine.address, lambda: client))
        await client.has_sent.wait()
        return client

    def back_up(self) -> None:
        """Copy the disk of the stopped device."""
        folder = self._fleet.folder / f"backup-{self._fleet.next_number()}"
        self.backup = Image(
            shutil.copytree(self.disk.folder, folder),
            dict(self.holdings),
            self.joined_s,
        )

    def lose_state(self, image: Image | None) -> None:
        """Put an image on the disk, or else empty it except for the identity. The board gets a new reader."""
        if image is None:
            shutil.rmtree(self.disk.folder / "state")
        else:
            shutil.rmtree(self.disk.folder)
            shutil.copytree(image.folder, self.disk.folder)
        self.holdings = {} if image is None else dict(image.holdings)
        self.lost_state_s = self._fleet.ledger.now()
        self.joined_s = inf if image is None else image.joined_s
        self.reader = self._new_reader()
        self.can_notice_lag = False
        self._fleet.history.settled_alerts = {}

    def take_over(self, former: Board) -> None:
        """Continue with the state and the reader of a stopped board, as the same hardware under a new name."""
        shutil.copytree(former.disk.folder / "state", self.disk.folder / "state")
        self.holdings = {each: at_s for each, at_s in former.holdings.items() if self._stores(each)}
        self.joined_s = former.joined_s
        self.reader = former.reader

    def _new_reader(self) -> OrderReader:
        reader = OrderReader(f"reader-{len(self._fleet.readers)}")
        self._fleet.readers.append((self.name, reader))
        return reader

    async def _start(self) -> None:
        self.turnstile = Turnstile(self.release)
        self.device = self.release.device_class()(self._config(), sensor=self.turnstile)
        store: Any = self.device.node._commits._store
        store.close = cache(store.close)  # a device that is killed does not close it
        self._fleet.cleanup.callback(store.close)
        await self.device.start()
        await self._fleet.network.connect(self.machine.address, lambda: self.reader)

    def _config(self) -> dict[str, Any]:
        tags = self._fleet.tags
        config: dict[str, Any] = {
            "device": self.name,
            "state": str(self.disk.folder / "state"),
            "broker": {"host": "localhost", "plain_listen": not tags},
            "discovery": {"mdns": False},
            "topology": {"wireless": self.is_leaf},
            "floor": {"zones": {f"at-{self.name}": [[0, 0], [1, 0], [1, 1]]}},
            "neighbour": [
                {
                    "name": each.name,
                    "host": each.machine.address,
                    "port": TLS_PORT if tags else PORT,
                }
                for each in self._fleet.neighbours_of(self)
            ],
        }
        if self._fleet.has_rule:
            config["rule"] = [DOOR_RULE]
        if tags:
            config["tls"] = {"identity": str(self.identity), "port": TLS_PORT, "tags": tags}
        return config

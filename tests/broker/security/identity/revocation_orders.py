"""Simulates several sites whose members are revoked, renewed and moved, while devices and backups come and go.

Real are the authority with its record, what each device trusts (`Trust`, `CredentialUpdater`), and the gateways
between the
sites. The mesh of a site and the broker are those of `sites.py`.

After each step, whoever was in contact for CONTACT_S with a device that knows of a revocation must know of it, too:
devices refuse the revoked member, and believe nothing of a revoked operator. Nobody else is refused.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import shutil
import tempfile
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Final, cast

import msgspec

from flockmq.cli.commands.fleet.authority import catch_up, values_for
from flockmq.features.sites.gateway.protocol import AdmitSigned, Command
from flockmq_agent.fleet.settings.setting import Setting
from flockmq_broker.base.errors import AuthorityUnusable
from flockmq_broker.security.authority.certificate_authority import Authority
from flockmq_broker.security.identity.member import Role, WallClockReading
from flockmq_broker.security.identity.revoked import RANDOM_BITS
from flockmq_broker.security.signing.model_key import ModelKey
from flockmq_broker.security.signing.strength import TagStrength
from flockmq_broker.security.trust import Trust
from flockmq_broker.services.credentials import CredentialUpdater
from flockmq_broker.topics.topic_names import topic_matcher
from sim.sites import MESH_MS, Backbone, SimulatedGateway, Site
from tests.support.virtual_loop import VirtualLoop

if TYPE_CHECKING:
    import ssl
    from collections.abc import Callable, Coroutine

    from flockmq_broker.node.node import BrokerNode
    from flockmq_broker.security.authority.registry import IssuedCertificate
    from flockmq_broker.security.identity.member import Certificate
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["simulate"]

START_MS: Final = 1_900_000_000_000
CONTACT_S: Final = 5.0
SITES: Final = ("north", "south", "west")
STEPS: Final = 14
SETTING: Final = "flock/v1/north/setting/speed"


class _Time:
    """The virtual time, as the simulated sites use it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, random: Random) -> None:
        self._loop = loop
        self.random = random

    @property
    def now_ns(self) -> int:
        """The monotonic time."""
        return int((self._loop.time() + 1_000) * 1e9)

    @property
    def now_ms(self) -> int:
        """The wall time, the same everywhere."""
        return START_MS + int(self._loop.time() * 1_000)

    def after(self, ms: float, action: Callable[[], None]) -> None:
        """Call something later."""
        self._loop.call_later(ms / 1_000, action)


class _Message:
    """What `CredentialUpdater` reads of a delivered message."""

    def __init__(self, topic: str, payload: bytes) -> None:
        self.topic, self.payload = topic, payload


class _Node:
    """What `CredentialUpdater` needs of a device's node."""

    def __init__(self, device: Device) -> None:
        self.device = device.name
        self._device = device
        self.retained = self
        self.receivers: list[Callable[[list[Delivered]], None]] = []
        self.subscribe = lambda receiver, **_: self.receivers.append(receiver)

    def clock(self) -> int:
        """Return the hybrid time."""
        return self._device.time.now_ms << 16

    def entries(self, _topic_filter: str) -> list[tuple[str, bytes, int]]:
        """Return no models or settings, since these sites have none."""
        return []

    def recheck_certificates(self) -> None:
        """There are no connections."""

    def retained_value(self, topic: str) -> bytes | None:
        """Return what the mesh has."""
        return self._device.site.state.get(topic)

    def publish_nowait(self, topic: str, payload: bytes) -> None:
        """Publish in the mesh."""
        self._device.site.write(topic, payload)


class _Trust(Trust):
    """Does without TLS, which would take half of the time."""

    def _configure(self, context: ssl.SSLContext, pem: bytes) -> None:
        """Nobody connects."""

    def _verify_own(self, pem: bytes) -> Certificate:
        return self.verify_member(pem)

    def expiring(self) -> tuple[str, ...]:
        """Nothing expires within a minute."""
        return ()


class Device(SimulatedGateway):
    """A device that runs: also a gateway."""

    tick_ms = 500  # a fifth of the work of a real one

    def __init__(self, site: Site, name: str, broker: Backbone, folder: Path, time: _Time) -> None:
        self.time = time
        self.trust = _Trust(folder, lambda: WallClockReading(time.now_ms, synchronised=True))
        self.seals = self.trust.seals(TagStrength.MAC)
        super().__init__(site, name, broker)
        self._node = _Node(self)
        self._credentials = CredentialUpdater(
            cast("BrokerNode", self._node), self.trust, site.name, self.seals
        )
        # Without a thread, a seed always runs the same way.
        vars(self._credentials._writes)["start"] = lambda _, write: write()
        self.keeping = asyncio.get_running_loop().create_task(self._credentials.run())

    def kill(self) -> None:
        """End at once."""
        self.keeping.cancel()
        super().kill()

    def on_mesh(self, topic: str, payload: bytes, clock: int = 0) -> None:
        """Take a message of the mesh."""
        if self.is_alive:
            message = cast("Delivered", _Message(topic, payload))
            for receive in self._node.receivers:
                receive([message])
            super().on_mesh(topic, payload, clock)

    def _do_one(self, command: Command) -> None:
        if not isinstance(command, AdmitSigned):
            super()._do_one(command)
        elif self.site.state.get(command.message.topic) != command.message.payload:
            self._credentials.take_from_backbone(command.message.topic, command.message.payload)


class _Holder:
    """Somebody with a key, and all certificates that were ever signed for it."""

    def __init__(self, name: str, role: Role, site: str) -> None:
        self.name, self.role, self.site = name, role, site
        self.certificates: list[Certificate] = []
        self.is_revoked = False
        self.setting = b""
        """What an operator has signed."""

    def has(self, issued: IssuedCertificate) -> bool:
        """Return whether a certificate is for this key."""
        return int(issued.serial, 16) >> RANDOM_BITS == self.certificates[0].serial >> RANDOM_BITS

    @property
    def full_name(self) -> str:
        """The name for commands."""
        return f"{self.site}/{self.name}" if self.site else self.name


class _RevocationRun:
    """One run."""

    def __init__(self, directory: Path, seed: int, loop: asyncio.AbstractEventLoop) -> None:
        self.random = Random(seed)
        self.time = _Time(loop, self.random)
        self.broker = Backbone(self.time)
        self.ca, self.copy = directory / "ca", directory / "copy"
        self.directory = directory
        self.sites = {name: Site(self.time, name) for name in SITES}
        self.parts: dict[str, Site] = {}
        """By device that is off: its own copy of the mesh's state."""
        self.holders: list[_Holder] = []
        self.running: dict[str, Device] = {}
        self.log: list[str] = []
        self.found: list[str] = []
        """What did not hold."""
        self._serial = 0

    # The authority.

    def create(self) -> None:
        """Create a fleet whose devices run."""
        Authority.create(self.ca, "town", self.time.now_ms)
        for site in SITES:
            for _ in range(2):
                self.add(site)
        for role in (Role.OPERATOR, Role.OPERATOR, Role.VIEWER, Role.DEVICE, Role.DEVICE):
            self.add("", role)
        shutil.copytree(self.ca, self.copy)

    def add(self, site: str, role: Role = Role.DEVICE, name: str = "") -> None:
        """Add a member; a device of a site starts."""
        self._serial += 1
        holder = _Holder(name or f"m-{self._serial}", role, site)
        folder, now_ms = self.directory / holder.name, self.time.now_ms
        for earlier in (folder, folder.with_suffix(".copy")):
            shutil.rmtree(earlier, ignore_errors=True)
        with self.open() as authority:
            authority.create_identity_folder(folder, holder.name, role, now_ms, site=site)
        if role is Role.OPERATOR:
            setting = Setting("north", "speed", 1, now_ms, msgspec.Raw(b"1"))
            holder.setting = ModelKey(folder, now_ms).sign(msgspec.json.encode(setting), "setting")
        self.holders.append(holder)
        self.note(holder, (folder / "own.pem").read_bytes())
        if site:
            self.start(holder.name, self.sites[site])

    def open(self) -> contextlib.AbstractContextManager[Authority]:
        """Open the authority."""
        return Authority.at(self.ca, self.time.now_ms, confirmed=True)

    def note(self, holder: _Holder, pem: bytes) -> None:
        """Remember a certificate."""
        any_device = next(iter(self.running.values()), None)
        trust = any_device.trust if any_device else None
        if trust is None:
            trust = _Trust(
                self.directory / holder.name, lambda: WallClockReading(0, synchronised=False)
            )
        holder.certificates.append(trust.verify_member(pem))

    async def publish(self, via: Device) -> None:
        """Do what `flockmq fleet publish --via` does."""
        site, now_ms = via.site, self.time.now_ms

        async def retained(*filters: str) -> dict[str, bytes]:
            matches = [topic_matcher(each) for each in filters]
            return {
                topic: payload
                for topic, payload in site.state.items()
                if payload and any(match(topic) for match in matches)
            }

        await catch_up(self.ca, retained, site.name, now_ms)
        for topic, payload in values_for(self.ca, [site.name], now_ms).items():
            site.write(topic, payload)

    # Steps.

    def start(self, name: str, site: Site) -> None:
        """Start a device."""
        folder = self.directory / name
        self.running[name] = Device(site, name, self.broker, folder, self.time)

    async def revoke(self) -> None:
        """Revoke somebody, through any device."""
        # Not one that is away: it may be the only one that knows of a revocation which the authority has lost.
        there = [each for each in self.holders if each.name not in self.parts]
        holder = self.random.choice([each for each in there if not each.is_revoked])
        via = self.any_device(but=holder.name)
        await self.publish(via)
        with self.open() as authority:
            members = authority.members(self.time.now_ms)
            if not any(holder.has(each) for each in members if each.full_name == holder.full_name):
                self.log.append(f"{holder.full_name} is unknown to the older copy and {via.name}")
                return
            authority.revoke(holder.full_name, self.time.now_ms)
        holder.is_revoked = True
        self.log.append(f"revoked {holder.full_name} through {via.name}")
        if holder.name in self.running:
            self.running.pop(holder.name).kill()  # the others refuse its links
        await self.publish(via)

    async def renew(self) -> None:
        """Renew somebody's certificate, and publish it or not."""
        holder = self.random.choice([each for each in self.holders if not each.is_revoked])
        is_spare = holder.role is Role.DEVICE and holder.name not in {*self.running, *self.parts}
        sites = [site for site in SITES if is_spare]
        to = self.random.choice(["", *sites])
        with contextlib.suppress(AuthorityUnusable):  # an older copy does not know it
            with self.open() as authority:
                renewed = authority.renew(holder.full_name, self.time.now_ms, to)
            holder = next(each for each in self.holders if each.has(renewed))  # or its predecessor
            holder.site = to or holder.site
            self.note(holder, renewed.pem.encode())
            self.log.append(f"renewed {holder.full_name}")
            if self.random.random() < 0.5:
                await self.publish(self.any_device())

    async def back_up(self) -> None:
        """Copy the authority's folder."""
        shutil.rmtree(self.copy)
        shutil.copytree(self.ca, self.copy)
        self.log.append("backup")

    async def restore(self) -> None:
        """Lose the authority's folder, and restore the copy."""
        shutil.rmtree(self.ca)
        shutil.copytree(self.copy, self.ca)
        self.log.append("restored the backup")

    async def publish_again(self) -> None:
        """Publish what was published before."""
        await self.publish(self.any_device())
        self.log.append("published again")

    async def replace(self) -> None:
        """Let somebody new join."""
        self.add(self.random.choice(SITES))

    async def succeed(self) -> None:
        """Give the name of somebody who was revoked to a new member, and publish that."""
        used = {each.name for each in self.holders if not each.is_revoked}
        gone = [each for each in self.holders if each.name not in used]
        if not gone:
            return
        before = self.random.choice(gone)
        with contextlib.suppress(AuthorityUnusable):  # an older copy takes the name for used
            self.add(before.site, before.role, before.name)
            self.log.append(f"{before.full_name} has a successor")
            await self.publish(self.any_device())

    async def stop(self) -> None:
        """Stop a device for some time; its identity folder may be restored from a copy."""
        device = self.separate()
        if device is None:
            return
        folder = self.directory / device.name
        copy = folder.with_suffix(".copy")
        if copy.exists() and self.random.random() < 0.5:
            shutil.rmtree(folder)
            shutil.copytree(copy, folder)
        elif not copy.exists():
            shutil.copytree(folder, copy)
        self.running.pop(device.name).kill()
        self.log.append(f"{device.name} is off")

    async def split(self) -> None:
        """Cut a device off from all others; people may reach it still."""
        device = self.separate()
        if device is not None:
            device.cut_off()
            self.log.append(f"{device.name} is alone")

    def separate(self) -> Device | None:
        """Give a device its own copy of what the mesh knows; None if too few are left together."""
        together = [name for name in self.running if name not in self.parts]
        if len(together) < 4:
            return None
        device = self.running[self.random.choice(together)]
        self.parts[device.name] = device.site.split(device.name)
        return device

    async def unite(self) -> None:
        """Let all devices meet again: first those that were away."""
        met: dict[str, Site] = {}
        for name, part in self.parts.items():
            if name not in self.running:
                part.members.clear()
                self.start(name, part)
                self.running[name].has_path = False
            if part.name in met:
                self.join(met[part.name], part)
            else:
                met[part.name] = part
        await asyncio.sleep(self.random.choice([0, CONTACT_S]))
        for device in map(self.running.__getitem__, self.parts):
            device.has_path = True
            self.broker.disconnect(device)
            device.lose_connection()
        for name, part in met.items():
            self.join(self.sites[name], part)
        self.log.append(f"{', '.join(self.parts) or 'nobody'} met the others")
        self.parts.clear()
        while not all(map(self.is_at_broker, self.sites.values())):
            await asyncio.sleep(0.1)
        await asyncio.sleep(CONTACT_S)
        self.found += self.violations()

    def is_at_broker(self, site: Site) -> bool:
        """Return whether a site is in contact with the others."""
        alive = [each for each in site.members.values() if each.is_alive]
        return not alive or any(each.gateway.is_exchanging for each in alive)

    def join(self, site: Site, part: Site) -> None:
        """Let two parts of a mesh meet: each device receives what is new to it."""
        sides = [(dict(each.state), list(each.members.values())) for each in (site, part)]
        site.join(part)
        for before, members in sides:
            for topic, payload in site.state.items():
                if before.get(topic) != payload:
                    for member in members:
                        deliver = partial(member.on_mesh, topic, payload, site.clocks[topic])
                        self.time.after(MESH_MS, deliver)

    def any_device(self, but: str = "") -> Device:
        """Return a device that runs; half of the time one that is alone, if there is one."""
        found = [name for name in self.running if name != but]
        alone = [name for name in found if name in self.parts]
        return self.running[
            self.random.choice(alone if alone and self.random.random() < 0.5 else found)
        ]

    # What must hold.

    def violations(self) -> list[str]:
        """Return what does not hold now, while all devices that run are in contact."""
        found = []
        for holder in self.holders:
            for device in self.running.values():
                if device.keeping.done():
                    found.append(f"{device.name} keeps its credentials no more")
                refused = [
                    not device.trust.standing(each).is_accepted for each in holder.certificates
                ]
                if holder.setting:
                    refused.append(not device.seals.models.accepts(SETTING, holder.setting, 1))
                if holder.is_revoked and not all(refused):
                    found.append(f"{device.name} accepts {holder.full_name}, who was revoked")
                if not holder.is_revoked and any(refused):
                    found.append(f"{device.name} refuses {holder.full_name}, who was not revoked")
        return found


async def _run(fleet: _RevocationRun) -> list[str]:
    fleet.create()
    await asyncio.sleep(CONTACT_S)  # all sites are at the broker
    steps: list[Callable[[], Coroutine[None, None, None]]] = [
        fleet.revoke,
        fleet.revoke,
        fleet.renew,
        fleet.renew,
        fleet.back_up,
        fleet.restore,
        fleet.restore,
        fleet.publish_again,
        fleet.replace,
        fleet.succeed,
        fleet.stop,
        fleet.split,
        fleet.split,
        fleet.unite,
    ]
    for _ in range(STEPS):
        await fleet.random.choice(steps)()
        await asyncio.sleep(fleet.random.choice([0.1, CONTACT_S]))
    await fleet.unite()
    return fleet.found


def simulate(seed: int) -> tuple[list[str], list[str]]:
    """Return what did not hold, and what had happened."""
    loop = VirtualLoop()
    with tempfile.TemporaryDirectory() as folder, contextlib.redirect_stdout(io.StringIO()):
        fleet = _RevocationRun(Path(folder), seed, loop)
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            return runner.run(_run(fleet)), fleet.log

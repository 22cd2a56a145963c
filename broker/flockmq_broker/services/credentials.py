"""Receives renewed certificates, revocation lists and shared keys over the mesh, and applies them to a running device.

A message on this device's `certificate` topic, or on the fleet's `revocation` or `fleet-key` topic, is applied if the
authority signed its content, whichever device published it. Invalid ones are counted and logged, and change nothing.
Connections of members whose certificates were revoked or have expired are closed at once, or within CHECK_S. If the
topics lack a revocation or the newest key notice that a device knows, it publishes them within TELL_S. So devices
that were offline receive them, and no member can remove them. Renewed certificates of other devices are applied if
this device checks their signatures.

The node's store must be open, since it has the time that the device knew last.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final
from zlib import crc32

import msgspec

from flockmq_broker.base.errors import IdentityUnusable, Refused, SecretUnusable
from flockmq_broker.base.logs import get_logger
from flockmq_broker.base.runtime.wall_clock import is_synchronised, wall_ms
from flockmq_broker.mesh.clock import wall_ms_of
from flockmq_broker.security.identity.limits import DAY_MS
from flockmq_broker.security.identity.member import CertificateInvalid, Moment
from flockmq_broker.topics.contract import place
from flockmq_broker.topics.topic_names import certificate_topic, fleet_key_topic, revocation_topic

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.node.node import Node
    from flockmq_broker.security.authority.expiry import Life
    from flockmq_broker.security.signing.bundle_tags import BundleAuthenticator, TagStatistics
    from flockmq_broker.security.signing.signers import Signers
    from flockmq_broker.security.trust import Trust
    from flockmq_broker.topics.delivered import Delivered

__all__ = ["Credentials", "pem_in", "pem_payload", "system_moment"]

logger = get_logger(__name__)

CHECK_S: Final = 60.0
"""How often open connections and the three topics are checked. Certificates are valid for days, so minutes suffice."""

TELL_S: Final = 2.0
"""After a split, a device publishes within this time what a topic lacks. Each waits for another part of it, so usually
one does so for all. Guess."""


class _Payload(msgspec.Struct, omit_defaults=True):
    """The payload on all three topics."""

    pem: str
    authority: str = ""
    """Beside a device's certificate: that of the authority, which may have been renewed. Release 0.3.0 ignores it."""


_decode: Final = msgspec.json.Decoder(_Payload).decode


def pem_payload(pem: bytes, authority: bytes = b"") -> bytes:
    """Return the payload that publishes a certificate, a revocation list or a key notice."""
    return msgspec.json.encode(_Payload(pem.decode(), authority.decode()))


def pem_in(payload: bytes) -> bytes:
    """Return the content of such a payload.

    Raises:
        CertificateInvalid: It is malformed.
    """
    return _read(payload).pem.encode()


def _read(payload: bytes) -> _Payload:
    try:
        return _decode(payload)
    except (ValueError, RecursionError) as error:  # msgspec's errors are ValueErrors, bad UTF-8 too
        raise CertificateInvalid(str(error)) from None


def system_moment() -> Moment:
    """Return the time of the system clock, for programs without a node."""
    return Moment(wall_ms(), is_synchronised())


class Credentials:
    """Keeps the certificate, revocation list and shared keys of one device up to date.

    Args:
        node: The device's node.
        trust: Where certificates and revocation lists are applied.
        site: The site in the topics.
        seals: Creates and checks the tags of bundles, and receives the shared keys; None: bundles have no tags.
    """

    def __init__(
        self, node: Node, trust: Trust, site: str, seals: BundleAuthenticator | None = None
    ) -> None:
        self._node = node
        self._site = site
        self._seals = seals
        self._trust = trust
        fleet = trust.identity.fleet
        self._revocation_topic = revocation_topic(site=site, fleet=fleet)
        self._fleet_key_topic = fleet_key_topic(site=site, fleet=fleet)
        self._adopters: dict[str, tuple[str, Callable[[bytes], bool]]] = {
            self._revocation_topic: ("revocation list", self._adopt_revocations),
            certificate_topic(site=site, device=node.device): (
                "renewed certificate",
                self._adopt_certificate,
            ),
        }
        if seals is not None:
            self._adopters[self._fleet_key_topic] = ("fleet key notice", seals.adopt_key)
            trust.expiry.signs_until_ms = seals.signers.valid_until_ms
        self._handled: dict[str, bytes] = {}
        """The last payload that was handled, by topic."""
        self._lacks = asyncio.Event()
        """Set when a topic may lack what this device knows."""
        self._tells_after_s = crc32(node.device.encode()) % 1_000 / 1_000 * TELL_S
        self._warned: set[tuple[int, str]] = set()
        """What was named as expiring, with the day since 1970."""
        self.refused = 0
        """Messages that could not be applied."""
        self.last_refused = ""
        trust.neighbours_ms = lambda: wall_ms_of(node.clock())
        node.subscribe(self._on_messages)

    @property
    def tag_statistics(self) -> TagStatistics | None:
        """State of the tags of bundles; None: they have none."""
        return None if self._seals is None else self._seals.statistics()

    @property
    def certified_site(self) -> str:
        """The site that the device's certificate names; empty: none."""
        return self._trust.certificate.site

    @property
    def revoked_devices(self) -> frozenset[str]:
        """The names of the site's devices that are revoked, and not replaced; it may be this one."""
        return frozenset() if self._seals is None else self._seals.revoked_devices()

    def see_broker(self, life: Life | None) -> None:
        """Take note of the certificate of the broker where sites meet."""
        self._trust.expiry.broker = life

    async def run(self) -> None:
        """Check topics and connections every CHECK_S, and soon if a topic may lack something, until cancelled."""
        while True:
            for topic in self._adopters:
                self._adopt(topic, self._node.retained_value(topic) or b"")
            self._node.judge_again()
            await self._adopt_signers()
            self._warn()
            self._tell()
            if self._seals is not None:
                await self._save_signers(self._seals.signers)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_S):
                    await self._lacks.wait()
                    await asyncio.sleep(self._tells_after_s)

    def is_signed(self, topic: str, payload: bytes) -> bool:
        """Return whether a message on a topic that `needs_signature` has that of an operator."""
        rank = place(topic, payload, 1, True).rank  # noqa: FBT003 - as `place` is called everywhere
        device = self._node.device
        return self._seals is not None and self._seals.may_publish(device, topic, payload, rank)

    def take_from_backbone(self, topic: str, payload: bytes) -> bool:
        """Take a message that came from outside the mesh, and publish it in the mesh if it is valid and new.

        Returns False if the fleet's authority has not signed it.
        """
        if topic in self._adopters:
            refused = self.refused
            self._adopt(topic, payload)
            self._tell()
            return refused == self.refused
        before = self._node.retained_value(topic)
        if payload == before:
            return True
        try:
            new = self._trust.verify_member(pem_in(payload))
        except CertificateInvalid:
            return False
        name, is_elsewhere = new.identity.name, new.site not in {"", self._site}
        if is_elsewhere or certificate_topic(site=self._site, device=name) != topic:
            return False
        with contextlib.suppress(CertificateInvalid):
            if (
                before
                and self._trust.verify_member(pem_in(before)).not_after_ms >= new.not_after_ms
            ):
                return True
        self._node.publish_nowait(topic, payload)
        return True

    def _on_messages(self, batch: list[Delivered]) -> None:
        for message in batch:
            if message.topic in self._adopters:
                self._adopt(message.topic, message.payload)
                if self._newest().get(message.topic, message.payload) != message.payload:
                    self._lacks.set()

    def _adopt(self, topic: str, payload: bytes) -> None:
        """Apply a message, unless it was the last one handled on its topic."""
        if not payload or self._handled.get(topic) == payload:
            return
        self._handled[topic] = payload
        what, adopt = self._adopters[topic]
        try:
            read = _read(payload)
            if adopt(read.pem.encode()):
                logger.info("%s: applied a new %s", self._node.device, what)
            if read.authority:
                self._trust.adopt_authority(read.authority.encode())
        except (CertificateInvalid, IdentityUnusable, SecretUnusable, OSError) as error:
            if not isinstance(error, CertificateInvalid):
                del self._handled[topic]  # the folder cannot be used now; try again after CHECK_S
            self.refused += 1
            self.last_refused = f"{what} on {topic}: {error}"
            logger.warning("%s: cannot apply a %s", self._node.device, self.last_refused)

    def _adopt_revocations(self, pem: bytes) -> bool:
        before = self._trust.revocations_pem
        try:
            return self._trust.adopt_revocations(pem, self._site)
        finally:  # also if they cannot be stored
            if self._trust.revocations_pem != before:
                self._node.judge_again()
                self._lacks.set()  # also stores the certificates by which a revoked device is known
                for forget in self._seals.models.on_revocation if self._seals else ():
                    forget()

    def _adopt_certificate(self, pem: bytes) -> bool:
        before = self._trust.certificate
        try:
            return self._trust.adopt_certificate(pem)
        finally:  # also if it cannot be stored
            if self._seals is not None and self._trust.certificate is not before:
                self._seals.signers.renew(pem)

    def _warn(self) -> None:
        """Log which certificates expire soon: each at once, and again each day."""
        today = self._trust.latest_ms() // DAY_MS
        notices = {(today, each.partition(" expire")[0]): each for each in self._trust.expiring()}
        for key in notices.keys() - self._warned:
            logger.warning("%s: %s", self._node.device, notices[key])
        self._warned = {*notices}

    async def _save_signers(self, signers: Signers) -> None:
        """Store new certificates of other devices, in a thread, since an SD card may take 0.1 s to sync."""
        pem = signers.take_unsaved()
        if pem is None:
            return
        try:
            await asyncio.to_thread(signers.save, pem)
        except (SecretUnusable, RuntimeError) as error:  # RuntimeError: no thread can be started
            logger.warning(
                "%s: cannot store certificates of other devices: %s", self._node.device, error
            )

    async def _adopt_signers(self) -> None:
        """Apply renewed certificates of devices whose signatures are checked; those devices report invalid ones.

        Each is read once, and in a turn of its own: a thousand would take the event loop a quarter of a second.
        """
        if self._seals is None:
            return
        for name in self._seals.signers.names():
            topic = certificate_topic(site=self._site, device=name)
            payload = self._node.retained_value(topic)
            if topic in self._adopters or not payload or self._handled.get(topic) == payload:
                continue
            self._handled[topic] = payload
            with contextlib.suppress(CertificateInvalid):
                self._seals.signers.renew(pem_in(payload))
            await asyncio.sleep(0)

    def _newest(self) -> dict[str, bytes]:
        """Return what this device would publish on the topics that all share; empty: nothing."""
        newest = {self._revocation_topic: self._trust.revocations_pem.encode()}
        if self._seals is not None:
            newest[self._fleet_key_topic] = self._seals.notice_pem
        return {topic: pem_payload(pem) for topic, pem in newest.items() if pem}

    def _tell(self) -> None:
        """Publish the revocations and the key notice that this device knows if their topics lack them."""
        self._lacks.clear()
        for topic, payload in self._newest().items():
            found = self._node.retained_value(topic)
            if payload == found or (topic == self._revocation_topic and self._tells_all(found)):
                continue
            try:
                self._node.publish_nowait(topic, payload)
            except Refused as error:
                logger.info("%s: cannot publish on %s yet: %s", self._node.device, topic, error)

    def _tells_all(self, payload: bytes | None) -> bool:
        """Return whether a payload has all revocations that this device knows."""
        with contextlib.suppress(CertificateInvalid):
            return self._trust.revocations_are_told_by(pem_in(payload or b""))
        return False

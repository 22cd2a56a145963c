"""A simulated network whose devices tag their bundles, as real devices do."""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final

from flockmq_broker.mesh.events import UndeliveredMessage
from flockmq_broker.security.signing.bundle_tags import MAC
from sim.network import Network

if TYPE_CHECKING:
    from collections.abc import Callable

    from flockmq_broker.mesh.wire.bundle import Header, Message
    from sim.device import Device

__all__ = ["FRAME_BYTES", "CityNetwork"]

GRAIN_MS: Final = 0.1
"""Frames that arrive within this time share a turn."""
FRAME_BYTES: Final = 100
"""Headers of MQTT, TLS, TCP and IP for a frame."""


class _Tags:
    """Makes tags of the right size. They are not verified, which would take time and change no size."""

    policy = None

    def make_tag(self, lane: int, covered: bytes, body: bytes) -> tuple[int, bytes]:
        del lane, covered
        return MAC, b"".join((bytes(4), sha256(body).digest(), bytes(16)))

    def is_current(self, header: Header) -> bool:
        del header
        return True

    def check_tag(self, header: Header, covered: bytes, body: bytes) -> None:
        del header, covered, body

    def authorise(self, header: Header, messages: list[Message]) -> None:
        del header, messages

    def may_publish(self, origin: str, topic: str, payload: bytes, rank: int) -> bool:
        del origin, topic, payload, rank
        return True

    def requires_signature(self, lane: int) -> bool:
        del lane
        return False

    def has_earlier_key(self, header: Header) -> bool:
        del header
        return False

    def is_revoked(self, header: Header) -> bool:
        del header
        return False

    def is_ranked(self, topic: str) -> bool:
        del topic
        return True

    def is_withdrawn(self, topic: str, payload: bytes, rank: int) -> bool:
        """Return False, since no operator is revoked."""
        del topic, payload, rank
        return False

    def is_refutable(self, topic: str, payload: bytes, rank: int) -> bool:
        del topic, payload, rank
        return False

    def needs_proof(self, topic: str) -> bool:
        del topic
        return False

    def certificate(self, signer: int) -> None:
        del signer

    def restore_certificates(self, stored: dict[int, bytes]) -> None:
        """Ignore the stored certificates."""

    def take_unstored_certificates(self) -> dict[int, bytes | None]:
        """Return that there is nothing to store."""
        return {}

    def add_certificate(self, certificate: bytes) -> int:
        del certificate
        return 0


class CityNetwork(Network):
    """The devices of all sites that are simulated in full. There are no links between sites."""

    def __init__(self, *args: Any, **options: Any) -> None:
        self.on_undelivered: Callable[[str, UndeliveredMessage], None] = lambda *_: None
        tags: Any = _Tags()
        super().__init__(
            *args, grain_ms=GRAIN_MS, recording=False, make_authenticator=lambda _: tags, **options
        )

    def carried(self, device: str) -> tuple[int, int]:
        """Return how many bytes a device has received from its neighbours and sent to them, headers included."""
        paths = self.devices[device].paths
        back = [self.path(peer, device) for peer in paths]
        received, sent = (
            sum(path.sent_bytes + FRAME_BYTES * path.sent_frames for path in each)
            for each in (back, paths.values())
        )
        return received, sent

    def _event(self, device: Device, event: object) -> None:
        super()._event(device, event)
        if isinstance(event, UndeliveredMessage):
            self.on_undelivered(device.name, event)

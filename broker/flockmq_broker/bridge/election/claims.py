"""Chooses which of the devices that are attached to one foreign broker is active; no I/O.

Each attached device regularly claims on a topic of the mesh whether it is active, and whether it is connected to the
foreign broker. The active device remains so while it is connected and no device with a smaller id is active. If
none is active, the connected device with the smallest id takes over. But if all were disconnected, the device that was
active last has RETURN_MS to come back, since the broker has queued messages for it. A claim is valid for CLAIM_MS.
Before it takes over, a device waits SETTLE_MS for claims that cross its own.

A claim also says how far its device has sent the mesh's messages (`outbound/progress.py`).

All devices of the mesh pass claims on. So a device that stands by alone says nothing while it hears the active one:
only several have to agree on who takes over.

Claims must reach all attached devices within SETTLE_MS. If the mesh is split, they do not, and each part has an active
device: all of them are connected to the foreign broker, whose messages then enter the mesh once per part. After the
split, the smaller id remains active.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec

from flockmq_broker.bridge.filters import Filters  # noqa: TC001 - msgspec reads the annotation
from flockmq_broker.bridge.outbound.sent_clocks import Ranges  # noqa: TC001 - msgspec reads the annotation
from flockmq_broker.mesh.limits import MS

__all__ = ["Claim", "Claims"]

CLAIM_MS: Final = 3_000
"""Lifetime of a claim, as of its topic."""
CLAIM_EVERY_MS: Final = 1_400
"""Two claims fit into the lifetime of one, so one may be lost. All devices of the site pass them on."""
LISTEN_MS: Final = 3_500
"""How long a device listens after its start before it takes over: a claim's lifetime, and time for links. Guess."""
SETTLE_MS: Final = 300
"""Time for a claim to cross the mesh, with a margin. Guess."""
RETURN_MS: Final = 3_500
"""Longest pause between two attempts to connect (`BACKOFF_S_MAX`), and time for the connection. Guess."""
CLAIMS_MAX: Final = 64
"""Devices attached to one foreign broker; more than two are unusual."""


class Claim(msgspec.Struct, frozen=True, omit_defaults=True):
    """What an attached device publishes about itself."""

    state: Literal["active", "standby", "gone"]
    connected: bool
    behind_ms: Annotated[int, msgspec.Meta(ge=0)] | None = None
    """How long the oldest message has waited that it has still to send; None from releases up to 0.3.0."""
    sent: Ranges = {}
    has_all: bool = False
    """Whether `sent` has all streams, not only those that have moved on."""
    filters: Filters | None = None
    """Only while it hears another device."""


_decode: Final = msgspec.json.Decoder(Claim).decode
_encode: Final = msgspec.json.Encoder().encode


class Claims:
    """The claims that one attached device knows, and its own role.

    Args:
        device: This device's id.
        now_ns: Monotonic time of its start.
    """

    def __init__(self, device: str, now_ns: int) -> None:
        self.active = False
        """Whether this device is the active one."""
        self.invalid = 0
        """Claims that could not be decoded."""
        self._device = device
        self.listen_s = LISTEN_MS / 1000
        """Time after the start until all other attached devices are known."""
        self._listen_until_ns = now_ns + LISTEN_MS * MS
        self._others: dict[str, tuple[Claim, int]] = {}
        """The last claim of each other device, and when it arrived."""
        self._vacant_since_ns: int | None = None
        """Since when this device could take over; None: it cannot."""
        self._next_claim_ns = now_ns
        self._vacant_ns = now_ns
        """When this device last knew of no other active one."""
        self._connected_since_ns: int | None = None
        """Since when this device has been connected to the foreign broker; None: it is not."""
        self._last_active = ""
        """The device that was active last; empty if none is known."""

    def on_claim(self, device: str, payload: bytes, now_ns: int) -> Claim | None:
        """Handle and return the claim of another attached device; an invalid one is counted."""
        if device == self._device:
            return None
        try:
            claim = _decode(payload)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            self.invalid += 1
            return None
        if claim.state == "active":
            self._last_active = device
        if claim.state == "gone":
            self._others.pop(device, None)
        elif device in self._others or len(self._others) < CLAIMS_MAX:
            self._others[device] = (claim, now_ns)
        return claim

    def others(self, now_ns: int) -> dict[str, Claim]:
        """Return the valid claims of other devices."""
        for device, (_, received_ns) in list(self._others.items()):
            if now_ns - received_ns >= CLAIM_MS * MS:
                del self._others[device]
        return {device: claim for device, (claim, _) in self._others.items()}

    def update(self, now_ns: int, *, connected: bool) -> bool:
        """Set `active`, and return whether it has changed.

        Args:
            now_ns: Monotonic time.
            connected: Whether this device is connected to the foreign broker.
        """
        before = self.active
        others = self.others(now_ns)
        self._connected_since_ns = (self._connected_since_ns or now_ns) if connected else None
        rivals = [device for device, claim in others.items() if claim.state == "active"]
        if not rivals:
            self._vacant_ns = now_ns
        if self.active:
            self.active = connected and not any(device < self._device for device in rivals)
        elif (
            not connected
            or rivals
            or now_ns < self._listen_until_ns
            or self._leaves_it_to_another(others, now_ns)
        ):
            self._vacant_since_ns = None
        else:
            self._vacant_since_ns = self._vacant_since_ns or now_ns
            self.active = now_ns - self._vacant_since_ns >= SETTLE_MS * MS
        if self.active:
            self._last_active = self._device
        if self.active != before:
            self._vacant_since_ns = None
            self._next_claim_ns = now_ns
        return self.active != before

    def _leaves_it_to_another(self, others: dict[str, Claim], now_ns: int) -> bool:
        """Return whether another device is to take over while none is active."""
        if now_ns - (self._connected_since_ns or now_ns) < RETURN_MS * MS:
            if self._last_active == self._device:
                return False
            if self._last_active in others:
                return True
        return any(claim.connected and device < self._device for device, claim in others.items())

    def is_due(self, now_ns: int, *, asks: bool = False) -> bool:
        """Return whether to publish this device's claim now; the next one is then due after CLAIM_EVERY_MS.

        A device that `asks` what the others have sent is not silent.
        """
        if now_ns < self._next_claim_ns or (not asks and self._may_be_silent(now_ns)):
            return False
        self._next_claim_ns = now_ns + CLAIM_EVERY_MS * MS
        return True

    def _may_be_silent(self, now_ns: int) -> bool:
        """Return whether nobody needs this device's claims. The active device has heard some since it is known."""
        if self.active or now_ns - self._vacant_ns < CLAIM_MS * MS:
            return False
        return all(claim.state == "active" for claim in self.others(now_ns).values())

    def claim(
        self,
        *,
        connected: bool,
        behind_ms: int = 0,
        sent: Ranges | None = None,
        has_all: bool = False,
        filters: Filters | None = None,
    ) -> bytes:
        """Return this device's claim; see `Claim`."""
        state: Final = "active" if self.active else "standby"
        return _encode(Claim(state, connected, behind_ms, sent or {}, has_all, filters))

    def resign(self, sent: Ranges | None = None) -> bytes:
        """Return this device's last claim, after which another one takes over at once."""
        self.active = False
        return _encode(Claim("gone", connected=False, sent=sent or {}))

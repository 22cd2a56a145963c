"""Orders a write of this boot against another device's, although this device's clock may have lagged.

The monotonic time of a write gives its date on the present clock, however often that has been corrected. A *rival*
with an earlier date is the older write, unless the contacts with its device show the opposite (`clocks/contacts.py`).

A later date proves less. A board without a real-time clock resumes its time where it stopped, so the fleet's clock
counts a night as nothing, and last night's last values are dated after this morning's first ones. Hellos therefore
spread the latest stamp at which a clock has *resumed*. A rival from before that stamp counts as older too. To express
that in dates, the clock advances until the write lies after that stamp, and the other lagging clocks follow. So all
writes of this morning keep their order among each other.

Once a clock is known to be right, dates alone decide.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from flockmq_broker.mesh.clocks.clock import LOGICAL_BITS, wall_ms_of
from flockmq_broker.mesh.clocks.contacts import Contacts
from flockmq_broker.mesh.clocks.machine_time import is_step
from flockmq_broker.mesh.limits import MS

if TYPE_CHECKING:
    from flockmq_broker.mesh.clocks.clock import HybridClock
    from flockmq_broker.mesh.events import RestoredState
    from flockmq_broker.mesh.wire.control import Hello

_ROUNDING: Final = 2 << LOGICAL_BITS
"""The error of a date that is derived from two readings of the clock, each in whole milliseconds."""


class WriteOrder:
    """What this device knows of the fleet's time, for ordering writes."""

    __slots__ = (
        "_clock",
        "_met_earlier",
        "_offset_ms",
        "_start",
        "_start_ns",
        "contacts",
        "knows_time",
        "resumed",
    )

    def __init__(self, clock: HybridClock) -> None:
        self._clock = clock
        self.contacts = Contacts()
        self.resumed = 0
        """The latest stamp at which a device's clock has resumed after a power cut; 0 for none."""
        self.knows_time = False
        """Whether this clock is right, or has been compared with one that is."""
        self._start = range(0)
        """The stamps of this boot from before this process, if the clock lagged."""
        self._start_ns = self._offset_ms = 0
        """When this process began, and the clock's offset from monotonic time then."""
        self._met_earlier: set[str] = set()
        """The devices that earlier processes of this boot have heard. The times of those contacts are unknown."""

    def resume(self, restored: RestoredState, now_ns: int) -> None:
        """Begin after the clock has been resumed."""
        clock, self._start_ns = self._clock, now_ns
        self.knows_time = restored.restart.clock_has_run and not clock.may_lag
        if clock.may_lag:
            present = clock.read(now_ns)
            # A clock that boots far behind its stored stamps has not issued those that lie ahead of it.
            self._start = range(clock.since, min(restored.clock_bound + 1, present))
            self.resumed, self._offset_ms = clock.since, wall_ms_of(present) - now_ns // MS
            heard = [(device, stamp) for device, (_, stamp) in restored.heard.items()]
            heard += [(entry.origin, entry.clock) for entry in restored.retained.values()]
            self._met_earlier = {device for device, stamp in heard if stamp >= clock.since}

    def on_hello(self, hello: Hello, now_ns: int) -> bool:
        """Learn from a neighbour whose time has been adopted. Return whether there is news for the other ones."""
        is_later = self.resumed < hello.resumed <= self._clock.read(now_ns) + _ROUNDING
        if is_later:
            self.resumed = hello.resumed
        # A fleet with a time server is spared a hello on every link for each boot.
        return (hello.knows_time and self.on_right_time()) or (is_later and not self.knows_time)

    def on_right_time(self) -> bool:
        """Note that the clock is right. Return whether that is news."""
        knew_time, self.knows_time = self.knows_time, True
        return not knew_time

    def on_heard(self, device: str, stamp: int, now_ns: int) -> None:
        """Record a fresh stamp of another device. If that lags, the device is about to adopt this one's time."""
        self.contacts.note(device, max(stamp, self._clock.read(now_ns)), now_ns)

    def written_ns(self, stamp: int) -> int | None:
        """Return when an earlier process of this boot has issued a stamp under a lagging clock; None if none has.

        The result is too early by any correction of the clock between the stamp and this process.
        """
        if stamp not in self._start:
            return None
        return max(0, wall_ms_of(stamp) - self._offset_ms) * MS

    def is_later(self, written_ns: int, origin: str, rival: int) -> bool:
        """Return whether a write of this boot counts as later than another device's with the stamp `rival`."""
        may_have_seen_it = written_ns < self._start_ns and origin in self._met_earlier
        if may_have_seen_it or self.contacts.has_issued_since(origin, rival, written_ns):
            return False
        is_dated_earlier = is_step(-self._clock.ahead_ms(rival, written_ns))
        is_unknown = self._clock.may_lag and not self.knows_time and rival < self.resumed
        return is_dated_earlier or is_unknown

    def may_follow_unheard(
        self, stamp: int, written_ns: int, origin: str, rival: int, now_ns: int
    ) -> bool:
        """Return whether a device that was never heard may have replaced a write on the clock that stamped it.

        A plain broker sends no heartbeats, so behind a relay it can get a write without any contact.
        """
        return (
            not self.contacts.has_heard(origin)
            and rival >= self.resumed
            and wall_ms_of(rival) - wall_ms_of(stamp) <= (now_ns - written_ns) // MS
        )

    def least_present(self, written_ns: int, rival: int, now_ns: int) -> int:
        """Return the time that the clock must now show, if a write `is_later` than a rival."""
        if self._clock.ahead_ms(rival, written_ns) < 0:
            return 0
        return self.resumed + ((now_ns - written_ns) // MS << LOGICAL_BITS) + _ROUNDING

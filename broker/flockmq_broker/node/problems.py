"""Records and logs the faults of one node: the last problem, lost messages, closed links.

A repeated problem is logged once.
"""

from __future__ import annotations

import time
from itertools import islice
from typing import TYPE_CHECKING, Final

from flockmq_broker.base.bounded_dicts import store_newest
from flockmq_broker.base.eviction import describe_common_prefix
from flockmq_broker.base.logs import get_logger
from flockmq_broker.mesh.retained_map.quotas import PROGRAMS, quota_group_of
from flockmq_broker.node.statistics import RetainedStatistics
from flockmq_broker.server.links.manager import LINKS_MAX

if TYPE_CHECKING:
    from flockmq_broker.mesh.events import CloseLink, DuplicateName, Gap, Loss
    from flockmq_broker.mesh.retained_map.retained_map import RetainedMap
    from flockmq_broker.node.statistics import MissedMessages
    from flockmq_broker.storage.delivery_log.early_expiry import Correction

logger = get_logger(__name__)

DUPLICATE_NAME_S: Final = 15.0
"""How long a duplicate node id stays reported after the other device's last attempt to link. It retries every 5 s."""
RENAME: Final = (
    "give {} a name of its own: --name of `flockmq broker`, or device in device.toml, with a certificate of that name "
    "if the fleet has identities (`flockmq fleet enroll`)"
)
SAMPLED: Final = 20
"""One in this many retained topics is sampled to find the prefix that fills the map. Sorting 20,000 takes 5 ms."""
LOG_S: Final = 60.0
"""The minimum time between warnings that the retained map is full, since a program may publish many values."""


class NodeProblems:
    """The recorded faults of one node."""

    def __init__(self, device: str) -> None:
        self.last_problem = self.last_gap = ""
        self._last_s = 0.0
        self.gaps = 0
        self.defects: dict[str, str] = {}
        """The exception of each task or flush step that has failed because of a bug (`base/runtime/tasks.py`)."""
        self.closed_links: dict[str, str] = {}
        """Why each link was closed, by neighbour, the newest last."""
        self.last_not_retained = ""
        """The last topic whose value did not fit into the retained map."""
        self.not_retained_count = 0
        """Number of this device's values that did not fit into the retained map."""
        self._logged = 0
        self._log_s = -LOG_S
        self._device = device
        self._duplicate_text = ""
        self._duplicate_s = 0.0

    def report(self, text: str) -> None:
        """Log a fault of a neighbour or the disk."""
        if text != self.last_problem:
            logger.warning("%s: %s", self._device, text)
        self.last_problem, self._last_s = text, time.monotonic()

    @property
    def last_problem_ago_s(self) -> float | None:
        """Seconds since the last problem; None if there was none."""
        return time.monotonic() - self._last_s if self.last_problem else None

    def report_duplicate_name(self, event: DuplicateName) -> None:
        """Report a duplicate node id: another device uses this device's name."""
        source = f" (reported by {event.peer})" if event.peer else ""
        if event.must_leave:
            text = f"another device called {self._device} is already in the mesh{source}, so this one gets no links"
            text = f"{text}; {RENAME.format('this one')}"
        else:
            text = f"another device called {self._device} asks for links{source}, and gets none while this one is up"
            text = f"{text}; {RENAME.format('that one')}"
        self._duplicate_text, self._duplicate_s = text, time.monotonic()
        self.report(text)

    @property
    def name_problem(self) -> str:
        """A description of the duplicate node id, with the remedy; empty if there is none."""
        is_recent = time.monotonic() - self._duplicate_s < DUPLICATE_NAME_S
        return self._duplicate_text if is_recent else ""

    def report_not_retained(self, topic: str) -> None:
        """Count a value of this device that did not fit into the retained map."""
        self.last_not_retained = topic
        self.not_retained_count += 1
        now_s = time.monotonic()
        if now_s >= self._log_s + LOG_S:
            logger.warning(
                "%s: the retained table is full; values that reached only current subscribers: %d, the last on %s; "
                "delete topics that are no longer needed by publishing an empty retained message",
                self._device,
                self.not_retained_count - self._logged,
                topic,
            )
            self._logged, self._log_s = self.not_retained_count, now_s

    def retained_statistics(self, values: RetainedMap) -> RetainedStatistics:
        """Return how full the retained map is, and what did not fit."""
        quota_usage, dominant_prefix = values.quota_usage(), ""
        programs = quota_usage[PROGRAMS]
        if programs.topics * 10 > programs.topics_max * 9 or (
            programs.size_bytes * 10 > programs.bytes_max * 9
        ):
            sample = islice(values.items(), 0, None, SAMPLED)
            dominant_prefix = describe_common_prefix(
                topic
                for topic, value in sample
                if value.payload and quota_group_of(topic) == PROGRAMS
            )
        return RetainedStatistics(
            quota_usage,
            self.not_retained_count,
            self.last_not_retained,
            values.discarded,
            dominant_prefix,
        )

    def report_gap(self, gap: Gap) -> None:
        """Report that a stream has moved past missing messages, because no reachable device has them."""
        self.gaps += 1
        self.report(
            f"missing: messages of {_describe(gap)}; no neighbour has them, but they may still come"
        )

    def report_loss(self, loss: Loss, missed: MissedMessages) -> None:
        """Report missing messages that are now considered lost for good."""
        if missed.messages:
            self.last_gap = f"{missed.describe_count()} messages of {_describe(loss)}"
            self.report(f"lost: {self.last_gap}; {missed.describe_subscribers()}")

    def report_early_expiry(self, correction: Correction) -> None:
        """Report restored messages that may expire too early, because the clock was ahead after a reboot."""
        if correction.retained or correction.own:
            self.report(
                f"the clock was {correction.ahead_ms / 1000:.0f} s ahead after the reboot, so stored messages may "
                f"expire early by that amount; retained values: {correction.retained}, messages that neighbours may "
                f"still need: {correction.own}"
            )

    def log_dropped_values(self, count: int) -> None:
        """Log how many stored values were dropped because the fleet forbids them, e.g. after the first enrolment.

        This is not recorded as a problem, since it needs no remedy.
        """
        if count:
            logger.warning(
                "%s: dropped stored values that the fleet does not permit, such as unsigned models: %d",
                self._device,
                count,
            )

    def report_closed_link(self, closed: CloseLink) -> None:
        """Record why this device closed a link."""
        self.report(f"link to {closed.peer} closed: {closed.reason}")
        store_newest(self.closed_links, closed.peer, closed.reason, LINKS_MAX)


def _describe(gap: Gap | Loss) -> str:
    """Describe a range of bundles."""
    return f"{gap.origin} on lane {gap.lane} after {gap.after} up to {gap.upto}"

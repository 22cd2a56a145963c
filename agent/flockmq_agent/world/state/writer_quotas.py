"""Per-device memory quotas in the world, for each class of topics.

Every device keeps the newest value of each topic, so one device's program could fill the memory of all others. A
decoded value can take 30 times as much memory as its payload, so its size is estimated from the JSON. Most payloads are
small, and are charged a fixed cost without being inspected.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from flockmq_agent.contract.messages import CLASSES

KIB: Final = 1024
_NOT_COUNTED: Final = bytes(set(range(256)) - set(b'{[",'))


class ClassQuota(NamedTuple):
    """The memory quota of one device for one topic class, and the cost estimate for that class's payloads."""

    bytes_max: int
    is_free_form: bool = False
    """Whether payloads have arbitrary fields, so that the decoded value can be much larger than the payload."""
    has_tables: bool = False
    """Whether payloads contain mappings, which inflate the decoded value only if the payload is long."""

    @property
    def small_bytes(self) -> int:
        """The length up to which a payload is charged `small_cost` without being inspected."""
        return 256 if self.is_free_form else 512

    @property
    def small_cost(self) -> int:
        """The maximum memory of a small payload, including its topic and its entries in all tables (measured)."""
        return 8 * KIB if self.is_free_form else 2 * KIB

    @property
    def safe_bytes(self) -> int:
        """The memory to which an eviction reduces a device's usage. If its values fit, only tombstones are evicted."""
        return self.bytes_max - self.bytes_max // HEADROOM_DIVISOR

    def cost(self, payload: bytes) -> int:
        """Return an upper estimate of the memory that a payload and its decoded value take."""
        size = len(payload)
        if size <= self.small_bytes:
            return self.small_cost
        if not (self.is_free_form or self.has_tables):
            return size + 2 * KIB
        count = payload.translate(None, _NOT_COUNTED).count  # one long pass instead of four
        # The weights are object sizes in CPython 3.11.
        objects = 240 * count(b"{") + 64 * count(b"[") + 28 * count(b'"') + 32 * count(b",")
        return 2 * size + objects + 2 * KIB  # decoding copies the strings


CLASS_QUOTAS: Final = {
    name: ClassQuota(row.quota_kib * KIB, row.is_free_form, row.has_tables)
    for name, row in CLASSES.items()
}
NAMED_MAX: Final = 32
"""Maximum pairs of topic class and device whose evictions are counted; nobody reads a longer list. An estimate."""
HEADROOM_DIVISOR: Final = 8
"""An exceeded quota, divided by this number, is the headroom freed at once, so a flood causes few eviction passes."""


class WriterQuotas:
    """Accounts for the memory that each device's messages take, by topic class."""

    def __init__(self) -> None:
        self._costs: dict[tuple[str, str], dict[str, int]] = {}
        """By device and class: the cost of each topic."""
        self._sizes: Counter[tuple[str, str]] = Counter()
        self._owners: dict[str, tuple[str, str]] = {}
        """Device and class of each topic."""
        self.left_out: Counter[str] = Counter()
        """The number of values evicted for exceeding a quota, by class and device, such as `inference/lot-1`."""

    def charge(self, topic: str, device: str, name: str, cost: int) -> bool:
        """Record the cost of a topic's newest message, and return whether its device now exceeds the quota."""
        self.release((topic,))
        owner = device, name
        self._owners[topic] = owner
        self._costs.setdefault(owner, {})[topic] = cost
        self._sizes[owner] += cost
        return self._sizes[owner] > CLASS_QUOTAS[name].bytes_max

    def release(self, topics: Iterable[str]) -> None:
        """Stop charging for these topics."""
        for topic in topics:
            owner = self._owners.pop(topic, None)
            if owner is not None:
                costs = self._costs[owner]
                self._sizes[owner] -= costs.pop(topic)
                if not costs:
                    del self._costs[owner], self._sizes[owner]

    def excess(self, device: str, name: str, worth: Callable[[str], tuple[int, int]]) -> list[str]:
        """Return the topics to evict from a device that exceeds its quota, lowest `worth` first.

        Topics whose `worth` begins with 0 have no value, such as tombstones. All others are counted in `left_out`.
        """
        owner = device, name
        costs = self._costs[owner]
        excess, evicted = self._sizes[owner] - CLASS_QUOTAS[name].safe_bytes, []
        for topic in sorted(costs, key=worth):
            if excess <= 0:
                break
            excess -= costs[topic]
            evicted.append(topic)
        lost = sum(worth(topic)[0] > 0 for topic in evicted)
        if lost and (f"{name}/{device}" in self.left_out or len(self.left_out) < NAMED_MAX):
            self.left_out[f"{name}/{device}"] += lost
        return evicted

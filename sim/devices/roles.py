"""The clients that can take part in a run. Each seed draws about half of the optional ones."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from sim.randomness import stream

__all__ = ["ROLES", "Role", "draw_roles"]

DAY_S: Final = 86_400
DATA: Final = "data/#"
STATE: Final = "state/#"
JOBS: Final = "$share/workers/jobs/#"


@dataclass(frozen=True, slots=True)
class Role:
    """How a client behaves."""

    mqtt5: bool = False
    qos: int = 1
    is_persistent: bool = True
    filters: tuple[str, ...] = ()
    later_filter: str = ""
    """A filter that the client subscribes to in the midst of the faults."""
    topics: tuple[str, ...] = ()
    """The topics on which the client publishes. Values below `state/` are retained."""
    rate: float = 0.0
    """The client's messages per second."""
    stay_s: tuple[float, float] | None = (2, 14)
    """The range of the time after which the client goes to another device; None: it keeps to one device."""
    away_s: tuple[float, float] = (0.02, 1)
    """The range of the time between two connections."""
    work_s: float = 0.0
    """The client's time for each message, as long as there are faults."""
    is_at_hub: bool = False
    is_behind_balancer: bool = False
    """Whether the client shares its address with others, and a load balancer keeps its dead connections open."""
    will_delay_s: int | None = None
    """The delay of the client's will; None if it has no will."""
    dies: bool = False
    """Whether the client loses power for good in the midst of the faults."""
    expiry_s: int = DAY_S
    clean_every: int = 1 << 30
    """The client asks for a clean start once in this many attempts to connect."""
    shared_id: str = ""
    """A client id that another client has, too."""

    @property
    def is_checked(self) -> bool:
        """Whether the invariants hold for the client. The others only make trouble, which must affect nobody."""
        return self.expiry_s == DAY_S and not self.shared_id


_STATES: Final = tuple(f"state/{number}" for number in range(4))
ROLES: Final = {
    "p1": Role(topics=("data/p1",), rate=1.5),
    "p2": Role(mqtt5=True, qos=2, topics=("data/p2",), rate=1),
    "p3": Role(mqtt5=True, is_persistent=False, topics=("data/p3", "extra/p3"), rate=1),
    "setter1": Role(topics=_STATES, rate=0.5),
    "setter2": Role(mqtt5=True, is_persistent=False, topics=_STATES, rate=0.5),
    "boss": Role(mqtt5=True, topics=("jobs/a", "jobs/b"), rate=1),
    "cloud": Role(topics=("orders/a",), rate=0.5, stay_s=None, is_at_hub=True),
    "roamer1": Role(filters=(DATA, STATE, "orders/#"), will_delay_s=0),
    "roamer2": Role(mqtt5=True, qos=2, filters=(DATA, STATE), later_filter="extra/#"),
    "balanced1": Role(qos=2, filters=(DATA,), is_behind_balancer=True),
    "balanced2": Role(mqtt5=True, filters=(DATA,), is_behind_balancer=True, will_delay_s=8),
    "slow": Role(mqtt5=True, filters=(DATA, STATE), work_s=0.6, stay_s=(5, 20)),
    "absent": Role(qos=2, filters=(DATA, STATE), stay_s=(1, 4), away_s=(8, 30)),
    "fixed": Role(mqtt5=True, qos=2, filters=(DATA, STATE, "orders/#"), stay_s=None),
    "mortal": Role(mqtt5=True, will_delay_s=2, dies=True),
    "worker1": Role(filters=(JOBS,), work_s=0.2),
    "worker2": Role(mqtt5=True, filters=(JOBS,), work_s=0.2, away_s=(0.02, 8)),
    "archive": Role(filters=(DATA, STATE), stay_s=None, is_at_hub=True),
    "tourist": Role(
        mqtt5=True, filters=(DATA,), stay_s=(1, 4), away_s=(0.1, 5), expiry_s=2, clean_every=3
    ),
    "twin1": Role(filters=(DATA,), away_s=(0.5, 3), shared_id="twin"),
    "twin2": Role(filters=(DATA,), away_s=(0.5, 3), shared_id="twin", is_behind_balancer=True),
}
_GROUPS: Final = (
    (0.5, "p2"),
    (0.4, "p3"),
    (0.5, "setter1 setter2"),
    (0.4, "boss worker1 worker2"),
    (0.3, "cloud archive"),
    (0.5, "roamer1"),
    (0.5, "roamer2"),
    *((0.3, name) for name in ("balanced1", "balanced2", "slow", "absent", "fixed", "mortal")),
    (0.2, "tourist"),
    (0.15, "twin1 twin2"),
)
"""The clients that come together, with the share of seeds that have them."""


def draw_roles(seed: int) -> list[str]:
    """Return the names of a seed's clients."""
    random = stream(seed, "roles")
    drawn = [name for share, names in _GROUPS if random.random() < share for name in names.split()]
    if not any(DATA in ROLES[name].filters and ROLES[name].is_checked for name in drawn):
        drawn.append("roamer1")
    return ["p1", *drawn]

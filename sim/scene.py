"""The fixture for scenarios: warmed-up networks, and expectations whose failures are recorded.

A scenario is a function `run(scene)` that builds networks, causes events and states what must hold. Its module also has
a `BUG` with which the scenario must fail, which shows that it tests something.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, Protocol

from sim.network import Network

if TYPE_CHECKING:
    from collections.abc import Iterable

    from sim.faults.plants import PlantedBug
    from sim.links import Edge

__all__ = ["WARM_UP_MS", "Scenario", "Scene"]

WARM_UP_MS: Final = 4_000
"""The time after which devices without stored state have synced."""


class Scenario(Protocol):
    """A module in `sim/scenarios/`."""

    RULE: str
    BUG: PlantedBug

    def run(self, scene: Scene) -> None:
        """Run the scenario."""


class Scene:
    """One run of a scenario."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.failures: list[str] = []
        self._networks: list[Network] = []

    def network(self, names: Iterable[str], edges: Iterable[Edge], **options: Any) -> Network:
        """Return a network whose devices have already synced. The options are those of `Network`."""
        network = Network(names, edges, self.seed, **options)
        network.run(WARM_UP_MS)
        self._networks.append(network)
        return network

    def expect(self, truth: object, text: str) -> None:
        """Record a failure unless `truth` holds."""
        if not truth:
            self.failures.append(text)

    def expect_equal(self, got: object, wanted: object, what: str) -> None:
        """Record a failure unless both values are equal."""
        if got != wanted:
            self.failures.append(f"{what}: {got!r}, not {wanted!r}")

    def timelines(self) -> list[str]:
        """Return the timeline hash of each network."""
        return [network.timeline() for network in self._networks]

"""Times how long a fleet takes to switch to a model version."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import replace

from bench.fleets.requests import ask_all
from flockmq.models.publishing.rollback import AT_ONCE

if TYPE_CHECKING:
    from bench.common.processes import RoleProcess
    from bench.models.versions import VersionSigner
    from flockmq_agent.models.manifest import Draft

__all__ = ["Switch", "as_rollback", "switch"]

WITHIN_S: Final = 60.0


class Switch(NamedTuple):
    """When a manifest was published, and when the last device reported that it runs the version."""

    began_ns: int
    ended_ns: int

    @property
    def ms(self) -> float:
        """The duration."""
        return (self.ended_ns - self.began_ns) / 1e6


def as_rollback(draft: Draft) -> Draft:
    """Return a version as `flockmq model rollback` publishes it."""
    return replace(draft, rollout=AT_ONCE)


async def switch(devices: list[RoleProcess], operator: VersionSigner, draft: Draft) -> Switch:
    """Publish a version on the first device, and wait until all run it."""
    await ask_all(devices, "forget_versions")
    began_ns = await devices[0].ask("publish", manifest=operator.sign(draft).decode())
    sha256 = draft.variants[0].content.sha256
    return Switch(began_ns, max(await ask_all(devices, "active", sha256=sha256, within_s=WITHIN_S)))

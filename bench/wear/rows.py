"""The workloads, which run on virtual time.

ext4 also commits every five seconds of real time. So a run that is slower than real time overstates the writes, and a
faster one may understate them by up to 0.2 GB a day.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from bench.wear.fleets import renewed_records, rovers
from bench.wear.image import Image, NoImageError, mounted
from bench.wear.new_keys import new_keys
from flockmq.testing import run
from sim.devices.disk import folder_for_disks

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Mapping

    from bench.common.result import Figure

__all__ = ["WORKLOADS", "measure"]

WORKLOADS: Final[dict[str, tuple[Callable[[Image, float], Coroutine[Any, Any, None]], float]]] = {
    "records-qos-0": (partial(renewed_records, qos=0), 280),
    "records-qos-1": (partial(renewed_records, qos=1), 280),
    "new-keys": (new_keys, 7_300),
    "rover": (rovers, 610),
}
"""Each workload with its seconds, which cover its rarest write: a checkpoint, or the merge of tombstones."""
QUICK_S: Final = 10


def measure(name: str, *, quick: bool) -> Mapping[str, Figure]:
    """Return the figures of a workload. This replaces the clocks of the whole process meanwhile."""
    workload, seconds = WORKLOADS[name]
    try:
        with folder_for_disks() as folder, mounted(folder) as image:
            run(workload(image, QUICK_S if quick else seconds), timeout=2 * seconds, seed=1)
            return image.figures
    except NoImageError as error:
        return {"disk_gb_day": str(error)}

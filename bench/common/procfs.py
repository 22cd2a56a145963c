"""The measured checkout's readers of /proc. With `--against`, that may be 0.10.0, which has them in another package."""

from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING or find_spec("flockmq_agent.optional"):
    from flockmq_agent.optional.junctions.demo.measure.procfs import cpu_s, family, rss_mb
else:
    from flockmq_agent.apps.demo.measure.procfs import cpu_s, family, rss_mb

__all__ = ["cpu_s", "family", "rss_mb"]

"""The measured checkout's readers of /proc."""

from flockmq_agent.optional.junctions.demo.measure.procfs import cpu_s, family, rss_mb

__all__ = ["cpu_s", "family", "rss_mb"]

"""The measured checkout's readers of /proc."""

from flockmq.cli.apps.city.measure.procfs import cpu_s, family, rss_mb

__all__ = ["cpu_s", "family", "rss_mb"]

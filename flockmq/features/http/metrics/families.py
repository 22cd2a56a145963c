"""Builds Prometheus metric families with the prefix `flockmq_` from plain numbers.

Every device exports every metric, some without a value, so that one page describes all devices. Metrics with several
labels have tuples as keys. Pass names, descriptions and labels as literals, since the reference is generated from them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias, TypeVar

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from prometheus_client.core import Metric

    from flockmq_broker.api.runtime import Histogram

Families: TypeAlias = "Iterable[Metric]"
Key = TypeVar("Key", str, tuple[str, str], tuple[str, str, str])
"""The values of a metric's labels."""
_PREFIX: Final = "flockmq_"


def gauge(name: str, about: str, value: float | None) -> Metric:
    """Return a gauge, which has no sample if `value` is None."""
    return GaugeMetricFamily(_PREFIX + name, about, value=value)


def count(name: str, about: str, value: float | None) -> Metric:
    """Return a counter, which has no sample if `value` is None. Its exported name ends with `_total`."""
    return CounterMetricFamily(_PREFIX + name, about, value=value)


def gauges(name: str, about: str, labels: str, values: Mapping[Key, float]) -> Metric:
    """Return a gauge with labels. `labels` holds the label names, separated by spaces."""
    family = GaugeMetricFamily(_PREFIX + name, about, labels=labels.split())
    _fill(family, values)
    return family


def counts(name: str, about: str, labels: str, values: Mapping[Key, float]) -> Metric:
    """Return a counter with labels. `labels` holds the label names, separated by spaces."""
    family = CounterMetricFamily(_PREFIX + name, about, labels=labels.split())
    _fill(family, values)
    return family


def histograms(name: str, about: str, label: str, values: Mapping[str, Histogram]) -> Metric:
    """Return a histogram with one label. If `label` is empty, `values` must have one entry, with any key."""
    family = HistogramMetricFamily(_PREFIX + name, about, labels=label.split())
    for key, value in values.items():
        family.add_metric([key] if label else [], value.cumulated(), value.sum_s)
    return family


def _fill(family: GaugeMetricFamily | CounterMetricFamily, values: Mapping[Key, float]) -> None:
    for key, value in values.items():
        labels: str | tuple[str, ...] = key
        family.add_metric([labels] if isinstance(labels, str) else labels, value)

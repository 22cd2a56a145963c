"""The metrics of a device, for Prometheus; docs/reference/metrics.md lists them."""

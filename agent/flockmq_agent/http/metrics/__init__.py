"""The metrics of a device, for Prometheus; docs/reference/monitoring.md lists them."""

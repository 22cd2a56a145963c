"""The metrics of a device, for Prometheus; docs/monitoring.md lists them."""

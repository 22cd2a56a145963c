"""A device's membership in the fleet: its network, telemetry, status, history, settings and other sites."""

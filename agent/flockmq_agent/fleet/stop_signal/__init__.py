"""The signal that tells the agents of a device that its robot must stand."""

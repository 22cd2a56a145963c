"""Leader election among the devices that bridge to the same third-party broker."""

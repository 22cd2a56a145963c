"""Reports lasting differences between the states of devices."""

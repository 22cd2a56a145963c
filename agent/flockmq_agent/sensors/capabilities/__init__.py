"""Optional protocols that a sensor implements to get more from its device."""

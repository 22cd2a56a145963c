"""What a device does with its knowledge: rules with their commands and webhooks, and Home Assistant's entities."""

"""The actions of a device: rules, with their commands and webhooks."""

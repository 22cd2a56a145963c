"""Sessions of MQTT clients: their subscriptions, wills and storage, and who gets which message."""

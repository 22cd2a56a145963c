"""Sessions of MQTT clients: subscriptions, routing, wills and storage."""

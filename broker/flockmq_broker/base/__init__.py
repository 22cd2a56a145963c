"""Building blocks without knowledge of MQTT: errors, logging, files, the event loop, eviction and rate limits."""

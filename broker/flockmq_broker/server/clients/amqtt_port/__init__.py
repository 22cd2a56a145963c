"""Serves amqtt's listeners and plugins with flockmq's own MQTT server.

A device with `[amqtt]` accepts clients in two places: at flockmq's own port, and at the listeners in amqtt's
configuration, which are together called *amqtt's port*. amqtt's `Broker` only binds those listeners and runs the
plugins. The device's MQTT server handles the connections, sessions and messages of both ports.

Begin with `port.py`. docs/features/amqtt.md describes the behaviour, and docs/developers/glossary.md the terms.
"""

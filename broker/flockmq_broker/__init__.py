"""The broker layer: the topic contract, the mesh, its links and the embedded MQTT broker. Independent of `agent`."""

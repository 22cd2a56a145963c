"""The embedded MQTT broker of a device. The node calls `broker.py`, which calls back through `server/ingress.py`.

Each of these layers imports only those below it.

- `amqtt_port/`: serves amqtt's listeners and plugins.
- `broker.py`: assembles the broker.
- `listeners.py`: opens the listening sockets.
- `client_list.py`: lists the clients for display.
- `users_watcher.py`: applies changes of the users file.
- `connection.py`: serves one client's connection.
- `packet_handlers/`: the steps for CONNECT, SUBSCRIBE, acknowledgements and heartbeats.
- `routing/`: routes messages to sessions, and manages their subscriptions.
- `amqtt_interface.py`: the calls to amqtt's port.
- `wills/`: last wills.
- `shared_subscriptions/`: `$share` subscriptions across the fleet.
- `sessions/`: the state of each client.
- `queues/`: a session's outgoing messages.
"""

"""The MQTT server, and the links to neighbours. Each of these layers imports only those below it.

- `clients/`: MQTT clients and their sessions.
- `admission/`: who may connect, and with which rights.
- `links/`: one link to each neighbour.
- `ingress.py`: the interface between the server and the node.
- `extension.py`: the interface through which the node runs a feature.
- `transport/`: TCP, TLS and WebSocket connections as streams of packets.
- `statistics.py`: the server's counters.
- `limits.py`: the server's limits.
"""

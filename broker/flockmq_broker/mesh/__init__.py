"""The mesh protocol, as a state machine without I/O. Each of these layers imports only those below it.

- `state_machine.py`: `Mesh`, which a driver feeds with frames, publishes and the time. Start reading here.
- `dispatch/`: passes neighbours' records, timers and the driver's questions to the layers below.
- `lifecycle/`: restores a device after a start, gives it a new incarnation or name, and forgets departed origins.
- `delivery/`: takes in bundles, logs and orders them, and turns them into messages for this device.
- `forwarding/`: decides which neighbours get a bundle, by broadcast trees (Plumtree) or unicast.
- `retained/`: merges and expires retained values, and reconciles them with neighbours.
- `admission/`: decides which neighbours, bundles and messages are accepted.
- `state.py`: `MeshState`, through which the layers above share the ones below.
- `repair/`: decides which missing bundles and certificates to request, and from whom.
- `link/`: the link to one neighbour, with its queues, flow control and role.
- `tables/`: what a device knows, such as streams, the log and interests. These data structures send nothing.
- `events.py`: the mesh's output, which is events for the driver and changes to store.
- `retained_map/`: the last-writer-wins map of retained values, as a data structure.
- `clocks/`: this device's clocks, and what it knows about those of others.
- `wire/`: encodes, decodes and classifies frames and bundles.
- `limits.py`: the limits and intervals, with the reason for each value.
"""

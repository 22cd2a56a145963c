"""The node: connects the mesh, the server, bridges and storage, and runs them turn by turn.

`node.py` assembles a node, and `core.py` has the API that the built-in agent uses. A feature attaches in these ways:

    to start and stop with the node,   `Extension` (`server/extension.py`): bridges, hubs, session migration, leased
    and hear of links and gaps         topics and the site filter
    to carry frames to a neighbour     `Pipe` (`server/ingress.py`): MQTT links and hubs
    to publish and subscribe           the methods of `core.py`: bridges, and everything in `services/`
    to take part in clients' sessions  `migration_interface.py` and `amqtt_interface.py` in `server/clients/`

A feature with an API of its own is an attribute of the node, such as `leased_topics` and `datagrams`. Leases,
operations and datagrams also appear by name in `publisher.py` and `turn.py`. There they cost other messages only a
condition, where a hook would cost a call.
"""

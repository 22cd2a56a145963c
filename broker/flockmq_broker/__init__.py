"""The MQTT broker of a device, and the mesh that joins the brokers. It imports nothing of the built-in agent.

Each entry imports only those below it:

    api/       the names that the built-in agent and the package `flockmq` may import
    services/  remote procedure calls, discovery, credentials and tracing
    node/      connects all that follows, and runs it turn by turn
    optional/  features that a swarm does not need: bridges, hubs and session migration
    server/    MQTT clients and their sessions, and links to neighbours
    storage/   the state store and the delivery log
    security/  identities, the certificate authority, users, access control and signatures
    mqtt/      the MQTT packet codec
    topics/    the topic contract
    base/      errors, logging, files and the event loop
    mesh/      the protocol between devices, as a state machine without I/O
"""

import sys

# Otherwise the error would name one of the Unix modules that Windows lacks.
if sys.platform == "win32":
    raise ImportError("flockmq needs Linux, so on Windows install it in WSL2", name=__name__)

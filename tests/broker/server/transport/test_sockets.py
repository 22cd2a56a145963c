"""Options of listening sockets."""

import socket

from flockmq_broker.server.transport.sockets import listen_on


def test_accepted_connections_send_small_messages_at_once():
    """Otherwise each could wait 40 ms for the acknowledgement of the one before."""
    with (
        listen_on("127.0.0.1", 0) as listener,
        socket.create_connection(listener.getsockname()),
        listener.accept()[0] as accepted,
    ):
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

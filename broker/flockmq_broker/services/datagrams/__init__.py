"""The keys and sockets of datagrams. Their format is in `mesh/link/datagram_channel.py`."""

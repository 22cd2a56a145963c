"""The keys and sockets of datagrams. The protocol is in `mesh/datagrams/`."""

"""The connections of clients and links as streams of packets, over TCP, TLS or WebSocket."""

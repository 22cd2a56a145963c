"""The connections of clients as streams of packets, over TCP, TLS or WebSocket."""

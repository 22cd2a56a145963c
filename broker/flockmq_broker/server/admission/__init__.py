"""Admission control for clients: TLS handshakes, authentication, and connection limits."""

"""Admission control for clients: TLS handshakes, authentication, and connection limits.

This is the only folder that imports amqtt, for its plugins.
"""

"""Shared by the broker's tests: a resolver that knows no names."""

import socket

import pytest


@pytest.fixture
def no_names(monkeypatch):
    """Refuse every name at once, as a resolver without a network would after many seconds."""
    resolve = socket.getaddrinfo

    def resolve_address(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002 - callers pass it by this name
        return resolve(host, port, family, type, proto, flags | socket.AI_NUMERICHOST)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_address)

import pytest

from tests.broker.server.clients.conformance import ports

pytest_generate_tests = ports.add_ports


@pytest.fixture(autouse=True)
def port(request, monkeypatch):
    ports.use_port(request, monkeypatch, {})

"""These tests run on the same event loops as those of the server's clients."""

from tests.broker.server.clients import conftest

pytest_asyncio_loop_factories = conftest.pytest_asyncio_loop_factories
pytest_itemcollected = conftest.pytest_itemcollected

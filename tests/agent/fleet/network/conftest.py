import pytest


class _SameLoop:
    """Stands in for amqtt's thread, for which virtual time would not wait."""

    def __init__(self, _name):
        pass

    async def start(self):
        pass

    def call(self, work):
        return work

    def stop(self):
        pass


@pytest.fixture(autouse=True)
def one_loop_on_virtual_time(request, monkeypatch):
    if request.node.get_closest_marker("virtual_time"):
        monkeypatch.setattr("flockmq_agent.fleet.network.embedded_amqtt.part.LoopThread", _SameLoop)
        monkeypatch.setattr("flockmq_broker.server.admission.plugins.LoopThread", _SameLoop)

"""Keeps a busy machine from deciding whether devices on real sockets become leaves."""


def take_all_links_as_short(monkeypatch):
    """Let leaves ignore round trips."""
    monkeypatch.setattr("flockmq_broker.mesh.forwarding.uplink_plan._rtt_ms", lambda _: 0)
    monkeypatch.setattr("flockmq_broker.server.links.topology.SHORT_MS", 60_000)

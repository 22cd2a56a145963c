"""The chain benchmark, run very small: its result, and that nothing is lost. Timing is not tested."""

import pytest

from bench.benchmarks import chain
from bench.common.obstacle_updates import updates, versions_problem
from bench.systems.nats import Nats
from bench.systems.zenoh import Zenoh

THROUGHPUT = {"updates_per_s", "cpu_us_per_update"}
FIGURES = {
    *THROUGHPUT,
    "p50_ms_200",
    "p99_ms_200",
    "p50_ms_2000",
    "p99_ms_2000",
}
RATIOS = {
    "updates_per_s_vs_mosquitto",
    "updates_per_s_vs_zenoh",
    "p50_vs_mosquitto_200",
    "p99_vs_mosquitto_200",
    "p50_vs_mosquitto_2000",
    "p99_vs_mosquitto_2000",
}


async def measure(names):
    return (await chain.run(quick=True, only=names)).json()


@pytest.mark.long
async def test_every_installed_system_delivers_every_update_in_order():
    names = [system.name for system in chain.systems()]
    found = await measure(names)
    assert found["problems"] == []
    assert list(found) == ["name", "machine", "systems", "ratios", "problems"]
    assert set(found["systems"]) == set(names)
    assert set(found["ratios"]) >= RATIOS
    for system in chain.systems():
        figures = found["systems"][system.name]
        if system.missing() is not None:
            assert figures == {"missing": system.missing()}
        else:
            assert set(figures) == FIGURES
            # A window this short may end within one tick of the processor clock.
            assert all(value > 0 or name.startswith("cpu") for name, value in figures.items())


@pytest.mark.slow
async def test_missing_peer_is_reported(monkeypatch):
    for system, name in ((Zenoh, "zenoh"), (Nats, "nats")):
        monkeypatch.setattr(system, "missing", lambda _: "not here")
        found = await measure([name])
        assert found["systems"] == {name: {"missing": "not here"}}
        assert found["ratios"]["updates_per_s_vs_zenoh"] is None


def test_window_with_lost_or_reordered_updates_is_a_problem():
    payloads = [payload for _, payload in updates(10, 5)]
    assert versions_problem(payloads, 10, 5) is None
    assert "1 were lost" in versions_problem(payloads[:2] + payloads[3:], 10, 5)
    assert "1 duplicated" in versions_problem([*payloads, payloads[0]], 10, 5)
    assert "disorder" in versions_problem(payloads[::-1], 10, 5)

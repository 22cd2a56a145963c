"""The comparison with Mosquitto, run very small: every message arrives, and each row has both figures."""

import shutil

import pytest

from bench.benchmarks import mosquitto
from bench.common.processes import program
from bench.common.result import BenchResult


async def test_missing_broker_is_reported(monkeypatch):
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    found = (await mosquitto.run(quick=True, only=["mosquitto"])).json()
    assert found["systems"] == {"mosquitto": {"missing": "mosquitto is not installed"}}


@pytest.mark.long
@pytest.mark.parametrize(
    "suite",
    [
        pytest.param(each, marks=pytest.mark.slow if each == "mosquitto" else pytest.mark.long)
        for each in mosquitto.SUITES
    ],
)
@pytest.mark.skipif(program("mosquitto") is None, reason="needs mosquitto")
async def test_each_row_compares_both_brokers(suite):
    found = (await mosquitto.run(quick=True, suite=suite)).json()
    assert found["problems"] == []
    assert set(found["ratios"]) >= {
        *(f"{row}_vs_mosquitto" for row in mosquitto.SUITES[suite]),
        *(["qos0_vs_amqtt"] if suite == "broker" else []),
        *(
            ["one_client_vs_mosquitto_saving", "one_client_at_amqtt_vs_mosquitto_saving"]
            if suite == "mosquitto"
            else []
        ),
    }
    assert all(ratio > 0 for ratio in found["ratios"].values())


@pytest.mark.slow
def test_best_syncing_peer_is_named_only_if_all_were_measured():
    measured = {"flockmq": {"per_s": 12.0}, "mosquitto_saving": {"per_s": 2.0}}
    without, whole = BenchResult("mosquitto"), BenchResult("mosquitto")
    mosquitto._report(without, "one", measured)
    mosquitto._report(whole, "one", measured | {"nats_syncing": {"per_s": 3.0}})
    assert "one_vs_best_syncing" not in without.ratios
    assert whole.ratios["one_vs_best_syncing"] == 4

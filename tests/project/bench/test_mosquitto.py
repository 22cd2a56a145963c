"""The comparison with Mosquitto, run very small: every message arrives, and each row has both figures."""

import shutil

import pytest

from bench.benchmarks import mosquitto
from bench.common.processes import program


async def test_missing_broker_is_reported(monkeypatch):
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    found = (await mosquitto.run(quick=True, only=["mosquitto"])).json()
    assert found["systems"] == {"mosquitto": {"missing": "mosquitto is not installed"}}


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
            ["one_client_vs_best_syncing", "one_client_at_amqtt_vs_best_syncing"]
            if suite == "mosquitto"
            else []
        ),
    }
    assert all(ratio > 0 for ratio in found["ratios"].values())

"""What a device can do, by the text that each release really reports."""

import pytest

from flockmq.version import version
from flockmq_agent.contract.releases import Feature, supports

HEARTBEATS = {Feature.SLOW_HEARTBEATS}
OF_0_13 = set(Feature) - {Feature.OPERATOR_STOP}
OF_0_11 = OF_0_13 - {Feature.FAILED_MEASUREMENTS}


@pytest.mark.parametrize(
    ("reported", "features"),
    [
        ("", set()),  # release 0.1.0
        ("0.1.0", HEARTBEATS),  # release 0.2.0
        ("unknown", HEARTBEATS),
        ("0.3.0.dev0", HEARTBEATS),
        ("0.6.0.dev202612010000+g7b381282", HEARTBEATS),
        ("0.7.0.dev0", {*HEARTBEATS, Feature.SKIPPED_BUNDLES}),
        ("0.8.0", OF_0_11 - {Feature.SHARED_STATE, Feature.NEGATIVE_RESETS}),
        ("0.9.0", OF_0_11 - {Feature.SHARED_STATE, Feature.NEGATIVE_RESETS}),
        ("0.10.0", OF_0_11 - {Feature.NEGATIVE_RESETS}),
        ("0.11.0", OF_0_11),
        ("0.13.0", OF_0_13),
        ("1.0.0", set(Feature)),
        pytest.param(version(), set(Feature), id="this release"),
    ],
)
def test_release_has_its_features(reported, features):
    assert {each for each in Feature if supports(reported, each)} == features

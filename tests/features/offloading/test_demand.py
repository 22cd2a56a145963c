"""What `flockmq status` says about devices that do not help."""

from types import SimpleNamespace

import pytest

from flockmq.features.offloading.scheduling.status import describe, offload_targets
from flockmq.features.offloading.scheduling.worker_selection import RemoteWorker
from flockmq_agent.contract.messages import Offer
from flockmq_agent.core.optional_names.offloading import AskConfig
from flockmq_agent.core.reports.fields import OffloadedModelStatus
from flockmq_agent.models.manifest import NOT_SHARED
from flockmq_agent.models.packages.package_folder import PackageFolder

DRAFT = PackageFolder().package("forecaster", "2").draft
WHOLE = DRAFT.variants[0].content.sha256


def helpers(offers):
    """Return a function like `Runner.ranked`, from the devices that offer each id or name."""
    offer = Offer("0" * 64, "forecaster", "2", 1.0, 0)
    return lambda wanted: [RemoteWorker(device, offer, 3.0, 0) for device in offers.get(wanted, "")]


@pytest.mark.parametrize(
    ("ask", "offers", "why_not"),
    [
        (AskConfig(), {WHOLE: "a"}, ""),
        (AskConfig(), {}, "no reachable device shares it"),
        (AskConfig(), {"forecaster": "a"}, "others run another version"),
        (AskConfig(voters=3), {WHOLE: "a"}, "only one other device shares it, and two are needed"),
        (AskConfig(voters=3), {WHOLE: "ab"}, ""),
        (AskConfig(teacher="large"), {WHOLE: "a"}, "no reachable device shares it"),
        (AskConfig(teacher="large"), {"large": "a"}, ""),
    ],
)
def test_reason_is_given(ask, offers, why_not):
    (wanted,) = offload_targets(ask, DRAFT, own_ms=5.0)
    assert describe(wanted, helpers(offers)).why_not == why_not


@pytest.mark.parametrize(
    ("stages", "changes", "why_not"),
    [
        ((), {"why_not_shared": NOT_SHARED}, NOT_SHARED),
        (("see",), {"stages": ()}, "this version has no stages; pack it with --cut"),
        (("sea",), {}, "stages in [ask] must list see, the first stage of this version"),
    ],
    ids=["several outputs", "no stages", "another stage"],
)
def test_model_that_others_can_never_help_with_is_explained(stages, changes, why_not):
    known = {
        "name": "forecaster",
        "is_single_tensor": True,
        "why_not_shared": "",
        "options": DRAFT.options,
        "inputs": DRAFT.inputs,
        "stages": DRAFT.stages,
    }
    (wanted,) = offload_targets(AskConfig(stages=stages), SimpleNamespace(**known | changes), 5.0)
    assert describe(wanted, helpers({"": "a"})) == OffloadedModelStatus(devices={}, why_not=why_not)


def test_quicker_device_is_not_helped():
    (wanted,) = offload_targets(AskConfig(), DRAFT, own_ms=2.0)
    said = describe(wanted, helpers({WHOLE: "a"}))
    assert said == OffloadedModelStatus({"a": 3.0}, "this device needs 2.0 ms, and a 3.0 ms")


def test_stages_that_run_elsewhere_are_wanted():
    found = offload_targets(AskConfig(stages=("see",)), DRAFT, 0.0)
    assert [wanted.name for wanted in found] == ["forecaster-encode", "forecaster-forecast"]
    assert {wanted.dtype for wanted in found} == {"int8"}

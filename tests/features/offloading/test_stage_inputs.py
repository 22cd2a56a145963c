"""The last stage of a model takes inputs of its own device."""

import pytest

from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL
from tests.features.offloading.fleet import offered, runner
from tests.support.waiting import until

CAMERA = f'{MODEL}inputs.x = "sensor/pi/s/x"\n[ask]\ndeadline_ms = 60000\nstages = ["see"]\ndecide_at = "light"'
LIGHT = '[share]\nmodels = ["m/decide"]\n'
CUT = "--cut h --stage see --stage decide"
pytestmark = pytest.mark.slow


async def test_same_request_gets_the_present_values_or_names_the_missing_one(workbench):
    draft = workbench.version(kinds.tflite_joining(), CUT, labels=["north", "east", "south"])
    shares = f'{LIGHT}inputs.queues = {{ last = 3, of = "sensor/light/s/cars" }}'
    async with workbench.device(CAMERA) as pi, workbench.device(shares, "light", pi) as light:
        await workbench.upload(draft, pi)
        await offered(pi.device, draft.stages[1].id, "light")
        await until(lambda: runner(pi.device).served(draft.stages[0].id), "the first stage")
        light.send({"bicycles": 1})
        pi.send({"x": [0, 0, 0]})
        await until(
            lambda: "light: inputs.queues: there is no value" in pi.worker["last_failure"],
            "the reason",
        )
        assert "no value at sensor/light/s/cars" in light.problems
        for queues, best in (([1, 2, 3], "south"), ([9, 2, 3], "north")):
            light.send(*({"cars": each} for each in queues))
            pi.send({"x": [0, 0, 0]})
            (result,) = await light.results(1)
            assert (result["outputs"], result["best"]) == ({"y": [queues], "z": [[0, 0, 0]]}, best)
        assert not light.problems


async def test_stage_fails_on_a_device_that_does_not_fill_it(workbench):
    async with workbench.device(CAMERA) as pi, workbench.device(LIGHT, "light", pi) as light:
        await workbench.upload(workbench.version(kinds.joining(), CUT), pi)

        def reasons():
            return "".join(
                each.reason for each in light.device.world.snapshot().model_status.values()
            )

        await until(lambda: "add inputs.queues to [share]" in reasons(), "the reason")

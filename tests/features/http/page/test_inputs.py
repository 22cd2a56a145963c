"""The panel with the inputs of the device's model."""

import json

import pytest

from flockmq_agent.contract.local_topics import INPUTS_TOPIC
from flockmq_agent.contract.messages import Inference, encode
from tests.support.waiting import until

pytestmark = pytest.mark.slow

RESULT = Inference(
    name="drive", version="1", at_ms=0, tick_s=0, horizon_s=0, latency_ms=1, state_age_ms=0, forecast=(1,)
)  # fmt: skip
ROCKS = {"shape": [1, 2, 2], "columns": ["x", "mine"], "rows": [[1.5, 1], [None, 0]]}


@pytest.mark.long
def test_inputs_are_asked_for_only_in_view_and_shown_by_column(run, tmp_path):
    async def story(here, page):
        def show(**fields):
            message = {"model": "drive", "version": "1", **fields}
            here.node.publish_nowait(INPUTS_TOPIC, json.dumps(message).encode())

        await page.set_viewport_size({"width": 390, "height": 200})
        here.node.publish_nowait("flock/v1/town/inference/a/drive", encode(RESULT))
        await page.goto("/")
        panel = page.locator("#inputs")
        await panel.wait_for()
        assert not here.node.demand.has_subscribers(INPUTS_TOPIC)

        await panel.evaluate("panel => panel.scrollIntoView()")
        await until(lambda: here.node.demand.has_subscribers(INPUTS_TOPIC), "the panel's request")
        show(inputs={"rocks": ROCKS, "image": {"shape": [1, 8, 8, 3]}})
        await panel.get_by_text("image").wait_for()
        cells = await panel.locator("th, td").all_text_contents()
        assert cells == ["x", "mine", "1.5", "1", "NaN", "0"]
        show(problem="there is no pose")
        await panel.get_by_text("The model cannot run: there is no pose").wait_for()
        show(inputs={"rocks": ROCKS}, problem="an operator has stopped it")
        await panel.get_by_text("No result: an operator has stopped it").wait_for()
        assert await panel.locator("th, td").all_text_contents() == cells

    run(story, tmp_path)

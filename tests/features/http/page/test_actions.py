"""An action says what has happened, and one that deletes work asks first."""

import pytest

from flockmq_agent.contract.limits import LABEL_CHARACTERS_MAX
from flockmq_agent.operations.part import OperationsPart
from tests.features.http.page.pages import choose_row, device_on, heartbeat, repeating, status
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def answer_questions(page, *answers):
    """Answer the browser's next questions. Return the list that gets their texts."""
    questions = []

    async def answer(dialog):
        await (dialog.accept() if answers[len(questions)] else dialog.dismiss())
        questions.append(dialog.message)

    page.on("dialog", answer)
    return questions


async def click_when_ready(button):
    await button.and_(button.page.locator(":not([aria-disabled=true])")).click()


async def publish(page, topic, payload):
    await page.get_by_role("button", name="Publish…").click()
    await page.get_by_label("Topic", exact=True).fill(topic)
    await page.get_by_label("Payload").fill(payload)
    await page.get_by_role("button", name="Publish", exact=True).click()


@pytest.mark.long
def test_kill_says_that_it_waits_until_the_device_is_lost(run, tmp_path):
    killed = []

    async def story(here, page):
        await page.goto("/")
        await page.get_by_role("heading", name="All is well").wait_for()
        assert await page.get_by_text("Cut the network").is_hidden()
        async with repeating(here.node, lambda: [status("b"), heartbeat("b")]):
            await page.get_by_role("button", name="Cut the network").wait_for()
            await page.get_by_text("All 2 devices are up.").wait_for()
            await page.get_by_role("button", name="Kill a device").click()
            await page.get_by_role("button", name="Kill b").click()
            await (
                page.locator("#sheet")
                .get_by_text("Waiting for the demo")
                .wait_for(state="attached")
            )
            assert killed == ["b"]
        await page.locator("#sheet").wait_for(state="hidden")
        await page.get_by_role("heading", name="b is lost").wait_for()

    run(story, tmp_path, drills={"kill": killed.append, "cut the network": killed.append})


@pytest.mark.long
def test_forget_asks_first_and_a_refusal_does_not_look_like_a_confirmation(run, tmp_path):
    labels = {"labels": [{"label": "worn", "examples": 3, "devices": []}]}
    orders = []

    async def enter(route):
        await route.fulfill(json=await (await route.fetch()).json() | {"learns": True})

    async def teach(route):
        orders.append(order := route.request.post_data_json)
        if order.get("forget"):
            await route.fulfill(json={"label": "worn", "examples": 0})
        else:
            await route.fulfill(status=409, content_type="text/plain", body="no readings")

    async def story(_, page):
        await page.route("**/page/enter", enter)
        await page.route("**/page/labels", lambda route: route.fulfill(json=labels))
        await page.route("**/page/teach", teach)
        await page.goto("/")
        questions = answer_questions(page, False, True)
        for asked in 1, 2:
            await click_when_ready(page.get_by_role("button", name="Forget worn"))
            await until(lambda asked=asked: len(questions) == asked, "the question")
        colour = "output => getComputedStyle(output).color"
        good = await page.get_by_text("worn is forgotten").evaluate(colour)
        assert orders == [{"label": "worn", "forget": True}]

        await page.get_by_label("What the last").fill("x" * 40)
        await page.get_by_role("button", name="Teach").click()
        assert await page.get_by_text("no readings", exact=True).evaluate(colour) != good
        assert len(orders[-1]["label"]) == LABEL_CHARACTERS_MAX

    run(story, tmp_path)


@pytest.mark.long
def test_removing_a_zone_asks_first(run, tmp_path):
    orders = []

    async def save(route):
        orders.append(route.request.post_data_json["values"])
        await route.fulfill(json={"name": "zones", "counter": 1})

    async def story(_, page):
        await page.route("**/page/save", save)
        await page.goto("/")
        await page.locator("#devices").get_by_role("button", name="a", exact=True).click()
        await page.get_by_role("button", name="Set a zone").click()
        await page.get_by_label("Zone", exact=True).fill("press")
        questions = answer_questions(page, False, True)
        for asked in 1, 2:
            await click_when_ready(page.get_by_role("button", name="Remove"))
            await until(lambda asked=asked: len(questions) == asked, "the question")
        await page.get_by_text("Saved as version 1").wait_for()
        assert orders == [{"press": []}]

    run(story, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(
    ("topic", "payload", "reason"),
    [
        ("flock/v1/town/resources/a", "oops", "malformed"),
        ("local/flockmq/count/loads/add", "oops", "oops"),
        ("local/flockmq/count/obstacles/add", "1", "flockmq itself counts"),
    ],
)
def test_mistake_is_refused_and_is_no_problem_of_the_device(
    in_browser, tmp_path, topic, payload, reason
):
    async def story(page):
        async with device_on(page, tmp_path) as device:
            await publish(page, topic, payload)
            outcome = await page.locator("#sheet output:is(.good, .bad)").text_content()
            assert outcome.startswith("Refused")
            assert reason in outcome
            await device.node.delivered()
            assert not [*device._parts.require(OperationsPart).problems()]
            assert not device.report()["invalid"]

    in_browser(story)


@pytest.mark.long
def test_refusal_after_a_wait_is_no_problem_of_the_device_either(in_browser, tmp_path):
    async def story(page):
        async with device_on(page, tmp_path) as device:
            operations = device._parts.require(OperationsPart)
            operations._waiting.must_enqueue = lambda _: True
            await publish(page, "local/flockmq/count/obstacles/add", "1")
            outcome = await page.locator("#sheet output:is(.good, .bad)").text_content()
            assert outcome.startswith("Refused")
            await device.node.delivered()
            assert not [*operations.problems()]

    in_browser(story)


@pytest.mark.long
def test_merged_value_offers_an_addition_and_other_values_of_the_device_offer_nothing(
    in_browser, tmp_path
):
    async def story(page):
        async with device_on(page, tmp_path) as device:
            await device.add_to_count("loads", 7)
            value, sheet = page.locator("#value"), page.locator("#sheet")
            await page.get_by_label("Find topics").fill("local/flockmq/")
            await choose_row(page, "local/flockmq/device")
            await value.locator("pre", has_text="town").wait_for()
            assert not await value.get_by_role("button", name="Publish").count()

            await choose_row(page, "local/flockmq/count/loads")
            await value.get_by_role("button", name="Publish").dispatch_event("click")
            topic = await sheet.get_by_label("Topic").input_value()
            assert topic == "local/flockmq/count/loads/add"
            assert not await sheet.get_by_label("Payload").input_value()
            await sheet.get_by_label("Payload").fill("2")
            await sheet.get_by_role("button", name="Publish", exact=True).click()
            await value.locator("pre", has_text="9").wait_for()

    in_browser(story)


def test_unedited_value_keeps_its_line_ends(run, tmp_path):
    async def story(here, page):
        await here.node.publish("home/note", b"one\r\ntwo", retained=True)
        await page.goto("/")
        await page.get_by_label("Find topics").fill("home note")
        await page.get_by_role("button", name="home/note").click()
        await page.locator("#value").get_by_role("button", name="Publish").click()
        async with page.expect_request("**/page/publish") as sent:
            await page.locator("#sheet").get_by_role("button", name="Publish", exact=True).click()
        assert (await sent.value).post_data_json["payload"] == "one\r\ntwo"

    run(story, tmp_path)

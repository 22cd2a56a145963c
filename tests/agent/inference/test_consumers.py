"""A new version cannot silence the rules, commands and inputs that read its results."""

import time
from types import SimpleNamespace

import pytest

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.inference.consumers import Consumers, describe_lack
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL
from tests.support.waiting import until


def output(name="y", shape=(1, 2), dtype="float32", **more):
    return TensorInfo(shape, dtype, name=name, **more)


PLAIN, RENAMED = [output()], [output("z")]
AB, BA, AC = ([output(classes=tuple(names))] for names in ("ab", "ba", "ac"))
TEXT, NUMBER = output("label", (1,), "str"), output("label", (1,), "int64")


def consumers(field="", equals=None, command=None):
    rule = SimpleNamespace(name="r", when=f"inference/+/m/{field}", equals=equals)
    config = SimpleNamespace(
        device="pi",
        rule=[rule] if field else [],
        command=[command] if command else [],
        model=SimpleNamespace(name="m"),
    )
    return Consumers(config, "m")


@pytest.mark.parametrize(
    ("field", "equals", "before", "after", "reason"),
    [
        ("outputs.y.0.1", None, PLAIN, RENAMED, "lacks"),
        ("outputs.y.0.1", None, PLAIN, [output(shape=(1, 1))], "lacks"),
        ("outputs.y.0.1", None, PLAIN, [output(shape=(2,))], "lacks"),
        ("outputs.y.0.1", None, PLAIN, [output(shape=(1, 2, 2))], "lacks"),
        ("outputs.y.0.1", None, PLAIN, [output(shape=(1, 5000))], "lacks"),
        ("outputs.y.0.1", None, PLAIN, [output(labels=("a", "b"))], "lacks"),
        ("outputs.y.0.1", None, AB, BA, 'was "b" and is now "a"'),
        ("outputs.y.0", None, AB, AC, 'was "b" and is now "c"'),
        ("forecast.1", None, AB, BA, 'was "b"'),
        ("forecast.1", None, PLAIN + RENAMED, RENAMED + PLAIN, "is now in z"),
        ("classes.b", None, AB, AC, "lacks"),
        ("best", "b", AB, AC, "lacks"),
        ("best", "b", AB, PLAIN, "lacks"),
        ("outputs.label.0", "b", [TEXT, *AB], [TEXT, *AC], "lacks"),
        ("outputs.label.0", 1, [NUMBER, *AB], [NUMBER, *BA], 'was "b"'),
        ("outputs.y.0.0", None, AB, AC, ""),
        ("outputs.y.0.1", None, PLAIN, AB, ""),
        ("classes.b", None, AB, BA, ""),
        ("forecast.1", None, PLAIN, RENAMED, ""),
        ("latency_ms", None, PLAIN, RENAMED, ""),
        ("outputs.misspelt", None, PLAIN, RENAMED, ""),
    ],
)
def test_version_is_judged_by_what_a_rule_reads(field, equals, before, after, reason):
    found = consumers(field, equals).describe_silenced(before, after)
    assert reason in found if reason else not found


@pytest.mark.parametrize(
    ("selected", "path"), [("y.1", None), ("1", None), ("", "inference/pi/m/forecast.1")]
)
def test_command_notices_renumbered_classes(selected, path):
    command = SimpleNamespace(topic="speed", output=selected, input=path)
    assert "command speed reads" in consumers(command=command).describe_silenced(AB, BA)


@pytest.mark.slow
async def test_version_fails_its_trial_unless_the_operator_overrules_that(workbench):
    rule = '[[rule]]\nname = "worn"\nwhen = "inference/pi/m/outputs.scores.0.1"\nabove = 0.5'
    model = kinds.linear([[0, 1]])
    async with workbench.device(f'{MODEL}inputs.x = "sensor/pi/s/x"\n{rule}') as pi:
        assert not await pi.publish(workbench.version(model, labels=["ok", "worn"]))
        assert 'is now "ok"' in await pi.publish(workbench.version(model, labels=["worn", "ok"]))
        renamed = workbench.version(kinds.linear([[0, 1]], "output_0"))
        assert "lacks" in await pi.publish(renamed)
        assert (await pi.ask({"x": 1}))["version"] == "1"
        await workbench.upload(renamed, pi, "--ignore-readers --wait-for 1")
        assert "rule worn reads outputs.scores.0.1, which model m does not give" in pi.problems


ZIPMAP = [TEXT, output(labels=("a", "b"))]


@pytest.mark.parametrize(
    ("field", "equals", "outputs", "lacks"),
    [
        ("classes.A", None, AB, 'for example "a"'),
        ("best", "c", AB, "no such class"),
        ("classes.a", None, PLAIN, "have outputs.y (1, 2)"),
        ("outputs.z.0.1", None, PLAIN, "have outputs.y"),
        ("outputs.y.0.a", None, PLAIN, "have outputs.y"),
        ("outputs.y.0.c", None, ZIPMAP, "have outputs.label"),
        ("outputs.label.0", "B", ZIPMAP, 'for example "b"'),
        ("outputs.label.0", "b", ZIPMAP, ""),
        ("outputs.y.0.b", None, ZIPMAP, ""),
        ("classes.taught", None, AB, ""),
        ("object.kind", "bird", AB, ""),
        (
            "outputs.y.0.b",
            None,
            [TEXT, *PLAIN],
            "",
        ),  # manifests of earlier releases lack the labels
        ("outputs.y.0.1", None, [output("")], ""),  # and the first ones the names
    ],
)
def test_manifest_tells_what_a_consumer_lacks(field, equals, outputs, lacks):
    found = describe_lack(field, equals, outputs, ["taught"])
    assert lacks in found if lacks else not found


def reader_problems(running):
    return [
        each["what"] for each in running.device.report()["problems"] if each["kind"] == "reader"
    ]


@pytest.mark.slow
@pytest.mark.long_cases
@pytest.mark.parametrize(
    ("who", "table"),
    [
        ("rule water", '[[rule]]\nname = "water"\nwhen = "inference/+/m/classes.leak"\nabove = 0.5'),
        ("rule water", '[[rule]]\nname = "water"\nwhen = "inference/+/+/classes.leak"\nabove = 0.5'),
        ("an input of [model]", '[model]\nname = "n"\ninputs.x = "inference/pi/m/classes.leak"'),
    ],
)  # fmt: skip
async def test_other_device_reports_what_a_version_lacks_and_publish_prints_it(
    workbench, who, table
):
    first, second, third = (
        workbench.version(kinds.linear([[0, 1]]), labels=["dry", each])
        for each in ("leak", "Leak", "leak")
    )
    async with (
        workbench.device(f'{MODEL}inputs.x = "sensor/pi/s/x"') as pi,
        workbench.device(table, "gateway", pi) as gateway,
    ):
        assert "warning" not in await workbench.upload(first, pi, "--wait-for 1")
        await until(lambda: "gateway" in pi.device.world.snapshot().resources, "the gateway")
        await until(
            lambda: "gateway" in pi.device.world.snapshot().alive(time.monotonic_ns()),
            "its heartbeat",
        )
        problem = f"{who} reads classes.leak, which model m does not give in version 2"
        assert f"warning: gateway: {problem}" in await workbench.upload(second, pi, "--wait-for 1")
        assert reader_problems(gateway) == [f"{problem}"]
        assert "warning" not in await workbench.upload(third, pi, "--wait-for 1")
        assert not reader_problems(gateway)

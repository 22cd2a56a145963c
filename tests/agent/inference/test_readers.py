"""A new version cannot silence the rules, commands and inputs that read its results."""

from types import SimpleNamespace

import pytest

from flockmq_agent.core.interfaces.backend import TensorInfo
from flockmq_agent.inference.readers import Readers
from tests.agent.inference import model_kinds as kinds
from tests.agent.inference.workbench import MODEL


def output(name="y", shape=(1, 2), dtype="float32", **more):
    return TensorInfo(shape, dtype, name=name, **more)


PLAIN, RENAMED = [output()], [output("z")]
AB, BA, AC = ([output(classes=tuple(names))] for names in ("ab", "ba", "ac"))
TEXT, NUMBER = output("label", (1,), "str"), output("label", (1,), "int64")


def readers(field="", equals=None, command=None):
    rule = SimpleNamespace(name="r", when=f"inference/+/m/{field}", equals=equals)
    config = SimpleNamespace(
        rule=[rule] if field else [],
        command=[command] if command else [],
        model=SimpleNamespace(name="m"),
    )
    return Readers(config, "m")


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
    found = readers(field, equals).describe_silenced(before, after)
    assert reason in found if reason else not found


@pytest.mark.parametrize(
    ("selected", "path"), [("y.1", None), ("1", None), ("", "inference/pi/m/forecast.1")]
)
def test_command_notices_renumbered_classes(selected, path):
    command = SimpleNamespace(topic="speed", output=selected, input=path)
    assert "command speed reads" in readers(command=command).describe_silenced(AB, BA)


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

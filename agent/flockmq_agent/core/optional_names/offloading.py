"""`[share]` and `[ask]` of device.toml: running inference for other devices, and offloading it to them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Final, Literal, TypeAlias

import msgspec
from msgspec import Meta

from flockmq_agent.contract.limits import NOISE_MAX, SERVED_MAX, STATE_AGE_MAX_MS
from flockmq_agent.core.config.tables.types import ConfigTable, Id

if TYPE_CHECKING:
    from collections.abc import Sequence

SHARED_PATTERN: Final = r"^[a-z0-9-]{1,32}(/[a-z0-9-]{1,32})?\Z"
STATUS_NAME_MAX: Final = 32
"""A stage is called `{model}-{stage}` on `model-status/`, and names there have at most 32 characters."""

Shared: TypeAlias = Annotated[str, Meta(pattern=SHARED_PATTERN)]
Penalty: TypeAlias = Annotated[float, Meta(ge=0, le=60_000)]


class ShareConfig(ConfigTable, frozen=True):
    """`[share]`: makes this device a remote worker, which offers its CPU and accelerator to other devices.

    A shared model has one input and one output, of float32 or 8-bit values. Stages of an ONNX model pass on only
    float32. A program can use other models if it asks the device that runs them.
    """

    models: Annotated[tuple[Shared, ...], Meta(max_length=SERVED_MAX)] = ()
    """Models to run for others, or stages of them (`forecaster/encode`); default: the one in [model]."""
    waiting_max: Annotated[int, Meta(ge=0, le=64)] = 4
    """Maximum queued requests per model. Additional requests are refused, so that they go to another device."""
    threads: Annotated[int, Meta(ge=1, le=8)] = 1
    """Threads of the inference runtime."""
    edge_tpu: Literal["auto", "off"] = "auto"
    """Whether these models may use the Coral Edge TPUs that cameras and [model] leave free."""
    unsigned: bool = False
    """Like `unsigned` in [model], for devices without that table."""
    inputs: dict[str, Any] = msgspec.field(default_factory=dict)
    """The additional inputs of a model's last stage, as paths, constants or windows like those of [model]."""
    state_age_max_ms: Annotated[int, Meta(ge=1, le=2_678_400_000)] = STATE_AGE_MAX_MS
    """Maximum age of the values in `inputs`; if one is older, the stage gives no result."""


class PrivacyConfig(ConfigTable, frozen=True):
    """`[ask.privacy]`: adds noise to offloaded tensors (differential privacy). Needs a model with 8-bit tensors."""

    epsilon: Annotated[float, Meta(gt=0, le=1_000)] = 1.0
    """Privacy budget per request: how much it may reveal about a hidden difference. Smaller is safer, and less
    accurate."""
    epsilon_per_day: Annotated[float, Meta(gt=0, le=1e9)] = 1_000.0
    """Total privacy budget per day (UTC). Once it is spent, inference runs only locally."""
    hides: Annotated[float, Meta(gt=0, le=1e9)] = 25.0
    """The size of the difference to hide (the sensitivity), in steps of the 8-bit values, summed over the tensor."""

    @property
    def problem(self) -> str:
        """Why these settings prevent all offloading, on every day; empty if they do not. The device starts anyway."""
        if self.epsilon > self.epsilon_per_day:
            return "epsilon in [ask.privacy] is greater than epsilon_per_day, the sum for all requests of a day"
        if self.hides > NOISE_MAX * self.epsilon:
            return "hides in [ask.privacy] is so far above epsilon that nothing but noise would be sent; raise epsilon"
        return ""


class AskConfig(ConfigTable, frozen=True):
    """`[ask]`: offloads inference to other devices, for all or part of [model] and for sensors and programs.

    If a helper is busy, the next one is asked, up to three. One that fails is avoided for 10 s, and twice as long after
    each additional failure, up to ten minutes. An answer never mixes two versions of a model.
    """

    deadline_ms: Annotated[int, Meta(ge=1, le=60_000)] = 100
    """Deadline for an answer. If no remote worker answers in time, this device does."""
    stages: Annotated[tuple[Id, ...], Meta(max_length=8)] = ()
    """Run the model in stages: the listed stages run here, the others on devices that share them."""
    decide_at: Id | None = None
    """The device that needs the result: it runs the last stage, and publishes the decision."""
    voters: Annotated[int, Meta(ge=1, le=9)] = 1
    """With 3 or more: the number of devices that answer, including this one. The majority decides."""
    combine: Literal["vote", "median"] = "vote"
    """How the voters' answers are combined: `vote` takes one of those that agree, `median` the median of each value."""
    teacher: Id | None = None
    """A larger model on other devices, which is consulted where the local model is least confident."""
    teacher_share: Annotated[float, Meta(gt=0, le=1)] = 0.2
    """The maximum fraction of inferences for which the teacher is consulted."""
    keep_answers: Annotated[int, Meta(ge=0, le=2_000)] = 0
    """How many of the teacher's answers this device keeps with their inputs, for `flockmq model refit`; up to 128 MB.
    It also enables `[learn]`, so that people can add labels."""
    gate: Id | None = None
    """A small model that this device runs to choose among `experts`."""
    experts: Annotated[tuple[Id, ...], Meta(max_length=64)] = ()
    """Models on other devices, in the order of the gate's output."""
    experts_at_once: Annotated[int, Meta(ge=1, le=8)] = 2
    """The number of experts consulted for one decision."""
    privacy: PrivacyConfig | None = None
    """If absent, tensors are sent without noise."""
    battery_penalty_ms: Penalty = 50.0
    """Latency penalty in ranking a remote worker whose battery is empty. It falls to zero at half charge."""
    heat_penalty_ms: Penalty = 50.0
    """Latency penalty in ranking a remote worker at 85 °C. It rises from zero at 70 °C."""


def sharing_problem(share: ShareConfig | None, ask: AskConfig | None, model: str | None) -> str:
    """Check the rules that types cannot express. Return the first error, or an empty string.

    Args:
        share: `[share]`.
        ask: `[ask]`.
        model: The name of the model in [model]; None if there is none.
    """
    if share is not None:
        problem = _share_problem(share, model)
        if problem:
            return problem
    problem = "" if ask is None else _ask_problem(ask, model)
    return problem or _name_problem(share, ask, model)


def _name_problem(share: ShareConfig | None, ask: AskConfig | None, model: str | None) -> str:
    """Reject a model `a-b` together with the stage `a/b`: both would report their status under the same name."""
    names = [] if model is None else [model]
    if share is not None:
        names += share.models
    if ask is not None:
        names += [f"{model}/{stage}" for stage in ask.stages]
        names += [] if ask.gate is None else [ask.gate]
    names_by_id: dict[str, str] = {}
    for name in names:
        other = names_by_id.setdefault(name.replace("/", "-"), name)
        if other != name:
            return (
                f"this device cannot run both {other} and {name}, because their status has the same name; run one of "
                "them on another device, or rename it"
            )
    return ""


def _share_problem(share: ShareConfig, model: str | None) -> str:
    if not share.models and model is None:
        return "[share] offers the model of [model], but there is no [model]; list the models to share in `models`"
    if share.inputs and not any("/" in name for name in share.models):
        return 'inputs in [share] are for the last stage of a model; list it, as in models = ["forecaster/forecast"]'
    twice = _twice(share.models)
    if twice:
        return f"models in [share] lists {twice} twice; remove one"
    return _length_problem("models in [share]", share.models)


def _length_problem(where: str, names: Sequence[str]) -> str:
    long = next((name for name in names if len(name) > STATUS_NAME_MAX), None)
    if long is None:
        return ""
    return f"{where}: {long} is longer than {STATUS_NAME_MAX} characters; shorten the stage's name"


def _ask_problem(ask: AskConfig, model: str | None) -> str:
    ways = {
        "stages": bool(ask.stages),
        "voters": ask.voters > 1,
        "teacher": ask.teacher is not None,
        "experts": bool(ask.experts),
    }
    chosen = [name for name, set_ in ways.items() if set_]
    if model is None and chosen:
        return f"{chosen[0]} in [ask] applies to the model of [model], but that table is missing; add [model]"
    if len(chosen) > 1:
        return f"[ask] has both {chosen[0]} and {chosen[1]}; choose one of them"
    if ask.keep_answers and ask.teacher is None:
        return "keep_answers in [ask] needs a teacher; to refit on people's labels alone, write [learn] instead"
    if ask.voters == 2:
        return (
            "voters in [ask] is 2, and two voters cannot tell which of them is wrong; use 3 or more"
        )
    if ask.voters > 1 and ask.privacy is not None:
        return "voters in [ask] compares answers, which differ by the noise of [ask.privacy]; remove one of them"
    if ask.decide_at is not None and not ask.stages:
        return "decide_at in [ask] needs stages, since another device then runs the last one"
    if bool(ask.experts) != (ask.gate is not None):
        return "[ask] needs both gate and experts, or neither"
    twice = _twice(ask.experts)
    if twice:
        return f"experts in [ask] lists {twice} twice; remove one"
    return _length_problem("stages in [ask]", [f"{model}/{stage}" for stage in ask.stages])


def _twice(names: Sequence[str]) -> str:
    return next((name for name in names if names.count(name) > 1), "")

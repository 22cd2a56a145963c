"""Reads the cases of `flockmq model pack --cases` from a TOML file, and runs them on this machine."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final

import msgspec

from flockmq_agent.contract.errors import ModelMissing, ModelUnusable
from flockmq_agent.core.config.file import parse_table
from flockmq_agent.core.interfaces.backend import InferenceError
from flockmq_agent.engine.tensors.named_arrays import arrays_of, match_keras_name
from flockmq_agent.models.cases import (
    CASE_NAME_MAX,
    CASES_BYTES_MAX,
    CASES_MAX,
    Case,
    Expectation,
    describe_tensors,
    describe_violation,
    inputs_of,
)
from flockmq_broker.api.errors import TextFileError
from flockmq_broker.api.runtime import read_text

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from flockmq_agent.core.interfaces.backend import Backend

FILE_BYTES_MAX: Final = 32 * CASES_BYTES_MAX
"""Maximum size of the file, which has comments and spaces beside its cases."""
LIMIT_MAX: Final = 1e30
"""Largest magnitude of a number in a test case. It equals the limit for a manifest's sample, and fits float32."""
EXAMPLE: Final = (
    'a test case is a [[case]] table with name = "...", inputs.NAME = [...] '
    "and expect.NAME = { max = 0.3 }"
)


def read_cases(path: Path) -> tuple[Case, ...]:
    """Return the cases in a file.

    Raises:
        ModelMissing: The file cannot be read.
        ModelUnusable: The file does not hold valid cases.
    """
    try:
        text = read_text(path, "--cases", bytes_max=FILE_BYTES_MAX)
    except OSError as error:
        raise ModelMissing(f"--cases {path} cannot be read: {error.strerror}") from None
    except TextFileError as error:
        raise ModelUnusable(str(error)) from None
    try:
        document = parse_table(text)
    except ValueError as error:
        raise ModelUnusable(f"{path} is not TOML: {error}") from None
    try:
        return _cases_in(document)
    except ValueError as error:
        raise ModelUnusable(f"{path}: {error}") from None


def _cases_in(document: dict[str, Any]) -> tuple[Case, ...]:
    _refuse_other_keys(document, ("case",), "")
    tables = document.get("case")
    if not (
        isinstance(tables, list) and tables and all(isinstance(table, dict) for table in tables)
    ):
        raise ValueError(f"it has no [[case]], with two brackets; {EXAMPLE}")
    cases: dict[str, Case] = {}
    for number, table in enumerate(tables, 1):
        try:
            case = _case_of(table)
        except ValueError as error:
            raise ValueError(f"case {number}: {error}") from None
        if cases.setdefault(case.name, case) is not case:
            raise ValueError(f"two test cases are named {case}; rename one")
    size = len(msgspec.json.encode(list(cases.values())))
    if len(cases) > CASES_MAX or size > CASES_BYTES_MAX:
        raise ValueError(
            f"its {len(cases)} test cases take {size:,} bytes; the limits are {CASES_MAX} and {CASES_BYTES_MAX:,}"
        )
    return tuple(cases.values())


def _case_of(table: dict[str, Any]) -> Case:
    _refuse_other_keys(table, ("name", "inputs", "expect"), "")
    name, inputs, expect = table.get("name"), table.get("inputs", {}), table.get("expect")
    if not isinstance(name, str) or not 0 < len(name) <= CASE_NAME_MAX:
        raise ValueError(f"it needs a name of 1 to {CASE_NAME_MAX} characters; {EXAMPLE}")
    if not isinstance(inputs, dict) or not isinstance(expect, dict) or not expect:
        raise ValueError(f"it must specify its inputs and at least one output; {EXAMPLE}")
    for key, values in inputs.items():
        _check_values(f"inputs.{key}", values)
    return Case(
        name=name,
        inputs={
            key: value if isinstance(value, list) else [value] for key, value in inputs.items()
        },
        expect=tuple(
            expectation for item in expect.items() for expectation in _expectations(*item)
        ),
    )


def _check_values(key: str, values: object) -> None:
    if isinstance(values, list):
        for value in values:
            _check_values(key, value)
    elif not isinstance(values, str | bool) and not _is_number(values):
        raise ValueError(
            f"{key} has {values!s:.40}; give finite numbers or text, in a list or in rows"
        )


def _expectations(key: str, limits: object) -> Iterator[Expectation]:
    """Yield the expectations under `expect.KEY`. TOML reads `expect.speed.0` as a table inside `speed`."""
    if not isinstance(limits, dict) or not limits:
        raise ValueError(f"expect.{key} must be a range, such as {{ min = 0.1, max = 0.3 }}")
    for position in filter(str.isdecimal, limits):
        yield from _expectations(f"{key}.{position}", limits[position])
    own = {name: limit for name, limit in limits.items() if not name.isdecimal()}
    _refuse_other_keys(own, ("min", "max"), f"expect.{key}.")
    if not all(map(_is_number, own.values())):
        raise ValueError(f"min and max of expect.{key} must be finite numbers, without quotes")
    if own.get("min", -math.inf) > own.get("max", math.inf):
        raise ValueError(f"min of expect.{key} is above its max")
    if own:
        output, dot, index = key.rpartition(".")
        if dot and index.isdecimal():
            yield Expectation(output=output, index=int(index), **own)
        else:
            yield Expectation(output=key, **own)


def _is_number(value: object) -> bool:
    return (
        isinstance(value, int | float) and not isinstance(value, bool) and abs(value) <= LIMIT_MAX
    )


def _refuse_other_keys(table: dict[str, Any], valid_keys: Sequence[str], prefix: str) -> None:
    for key in table:
        if key not in valid_keys:
            raise ValueError(f"{prefix}{key:.60} is unknown; write {' or '.join(valid_keys)}")


def check_case_names(cases: Sequence[Case], backend: Backend) -> None:
    """Check that test cases use the model file's names for inputs and outputs, as device.toml must too.

    Raises:
        ModelUnusable: A case uses another name.
    """
    for case in cases:
        for key, names, tensors in (
            ("inputs", match_keras_name(case.inputs, backend.inputs), backend.inputs),
            ("expect", [expectation.output for expectation in case.expect], backend.outputs),
        ):
            for name in names:
                if all(name != tensor.name for tensor in tensors):
                    raise ModelUnusable(
                        f"the test case {case} does not fit: it has {key}.{name:.60}, but the model takes "
                        f"{describe_tensors(backend.inputs)} and gives {describe_tensors(backend.outputs)}"
                    )


def run_cases(cases: Sequence[Case], backend: Backend, what: str) -> None:
    """Run cases on a loaded model.

    Raises:
        ModelUnusable: A case does not fit the model, or cases fail. The message has all that fail.
    """
    failed = []
    names = [tensor.name for tensor in backend.outputs]
    for case in cases:
        try:
            outputs = backend.run(arrays_of(inputs_of(case, backend.inputs), backend.inputs))
            violation = describe_violation(case, dict(zip(names, outputs, strict=True)))
        except InferenceError as error:
            raise ModelUnusable(
                f"the test case {case} does not fit {what}: {error.reason}"
            ) from None
        if violation:
            failed.append(f"{case} {violation}")
    if failed:
        raise ModelUnusable(
            f"{what} fails {len(failed)} of {len(cases)} test cases: {'; '.join(failed)}"
        )

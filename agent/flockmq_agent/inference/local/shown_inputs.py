"""Publishes what each run of the device's own model is given, on `local/flockmq/inputs`, while anything subscribes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import numpy as np
import orjson

from flockmq_agent.contract.local_topics import INPUTS_TOPIC

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from flockmq_agent.core.interfaces.backend import TensorInfo
    from flockmq_broker.api.node import BrokerNode

SHOWN_VALUES_MAX: Final = 1_024
"""The most values of one input that are published, as in a grid of 32 x 32. A larger input has only its shape."""


class ShownInputs:
    """The topic with the inputs of the model `name`.

    Args:
        node: The device's node.
        name: The model's name.
        columns_of: Returns the names of the columns of an input with a name and so many values. They are empty if
            unknown, and None for an image, which only the clients that may ask for images get to see.
    """

    def __init__(
        self, node: BrokerNode, name: str, columns_of: Callable[[str, int], Sequence[str] | None]
    ) -> None:
        self._node, self._name, self._columns_of = node, name, columns_of
        self._run: dict[str, Any] = {}
        """What is known of the current run. It is published in one message with the run's outcome."""

    @property
    def is_wanted(self) -> bool:
        """Whether anything on the device subscribes to the topic."""
        return self._node.demand.has_subscribers(INPUTS_TOPIC)

    def begin_run(
        self, inputs: Mapping[str, Any], tensors: Sequence[TensorInfo], reading_id: object
    ) -> None:
        """Copy the inputs of a run. Raises ValueError or TypeError if one is not an array."""
        shapes = {tensor.name: tensor.shape for tensor in tensors if not tensor.open}
        tables = {name: self._table(name, inputs[name], shapes.get(name)) for name in inputs}
        self._run = ({} if reading_id is None else {"id": reading_id}) | {"inputs": tables}

    def end_run(self, version: str | None, problem: str = "") -> None:
        """Publish the run's inputs, if it had any, and the `problem` if it has given no result."""
        fields, self._run = self._run, {}
        if problem:
            fields["problem"] = problem
        if fields:
            self._send(version, fields)

    def note_refusal(self, version: str | None, problem: str) -> None:
        """Say why a reading causes no run."""
        self._send(version, {"problem": problem})

    def _table(self, name: str, values: Any, shape: Sequence[int] | None) -> dict[str, Any]:
        array = np.atleast_1d(values)
        table: dict[str, Any] = {"shape": shape or array.shape}
        columns = self._columns_of(name, array.size)
        if columns is None or not 0 < array.size <= SHOWN_VALUES_MAX:
            return table
        if columns:
            table["columns"] = columns
        width = len(columns) or next((side for side in array.shape[::-1] if side > 1), 1)
        rows = array.reshape(-1, width)
        # Models take float32, whose shortest notation is also easier to read.
        table["rows"] = rows.astype(np.float32, "C") if rows.dtype.kind == "f" else rows.tolist()
        return table

    def _send(self, version: str | None, fields: Mapping[str, Any]) -> None:
        if self.is_wanted:
            message = {"model": self._name, "version": version, **fields}
            self._node.publish_nowait(
                INPUTS_TOPIC, orjson.dumps(message, option=orjson.OPT_SERIALIZE_NUMPY)
            )

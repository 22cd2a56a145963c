"""Reads a version's inputs from its manifest, so that commands can check settings without loading the model."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flockmq_agent.core.interfaces.backend import TensorInfo

if TYPE_CHECKING:
    from flockmq_agent.models.manifest import Draft


def declared_inputs(draft: Draft) -> tuple[TensorInfo, ...]:
    """Return the names, shapes and types of a version's inputs; none if its manifest does not name them."""
    if draft.tensors is not None:
        return tuple(
            TensorInfo(form.shape, form.dtype, name=form.name, open=form.open)
            for form in draft.tensors.inputs
        )
    # The manifest of a single-tensor model does not say whether it takes batches, so these count as allowed.
    return tuple(
        draft.inputs[0].info._replace(name=name, open=(0,)) for name, _ in draft.tensor_names[:1]
    )


def joined_names(draft: Draft) -> set[str]:
    """Return the inputs that the device with the last stage fills if the version runs in stages."""
    tensors = draft.stages[-1].tensors if draft.stages else None
    return {form.name for form in tensors.inputs[1:]} if tensors else set()

"""Decodes a payload for the reducer, and checks that it agrees with its topic.

Access rights apply to topics. A payload that names another model, device or site than its topic is therefore invalid.
"""

from typing import Final

from flockmq_agent.contract.messages import (
    Alert,
    Inference,
    Model,
    ModelStatus,
    Payload,
    PayloadInvalid,
    SignedModel,
    decode,
    decode_reading,
)
from flockmq_agent.contract.payloads.floor import Landmark, is_object_id
from flockmq_agent.world.state.store import view_key
from flockmq_broker.api.topics import TABLE

_DELETABLE_CLASSES: Final = {row.name for row in TABLE if row.retained} | {"sensor"}
_CHECKED_CLASSES: Final = frozenset({"model", "model-status", "inference", "alert", "landmark"})
"""The topic classes for which `_check_ids` has a rule."""


def decode_for_topic(class_name: str, ids: dict[str, str], payload: bytes) -> Payload | None:
    """Return a payload's value; None for the deletion of a retained value or a reading.

    Raises:
        PayloadInvalid: The payload is not valid for the topic with this class and these ids.
    """
    if not payload and class_name in _DELETABLE_CLASSES:
        return None
    value = decode_reading(payload) if class_name == "sensor" else decode(class_name, payload)
    if class_name in _CHECKED_CLASSES:
        _check_ids(class_name, ids, value.manifest if isinstance(value, SignedModel) else value)
    return value


def _check_ids(class_name: str, ids: dict[str, str], value: object) -> None:
    if isinstance(value, Model | ModelStatus | Inference) and value.name != ids["name"]:
        raise PayloadInvalid(
            f"{class_name}: name is {value.name} in the payload, but {ids['name']} in its topic"
        )
    if isinstance(value, Alert) and (value.rule, value.device, value.name) != view_key(ids):
        raise PayloadInvalid(f"{class_name}: its rule, device or name is not that of its topic")
    if isinstance(value, Model) and value.site != ids["site"]:
        raise PayloadInvalid(
            f"{class_name}: site is {value.site} in the payload, but {ids['site']} in its topic"
        )
    if isinstance(value, Landmark) and not is_object_id(ids["id"]):
        raise PayloadInvalid(
            f"{class_name}: {ids['id']} in its topic is not a valid object id, such as 7-k3x9"
        )

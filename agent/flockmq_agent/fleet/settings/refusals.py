"""Reports the settings that the mesh retains and this device refuses, since its programs then use other values."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from flockmq_agent.contract.errors import SettingError
from flockmq_agent.core.interfaces.commissioning import STOP_SETTING, is_hall
from flockmq_agent.core.problems.finding import ProblemFinding
from flockmq_agent.core.signed_documents.kinds import format_key, key_of
from flockmq_agent.core.signed_documents.selection import DocumentRefusedError, read_document
from flockmq_agent.fleet.settings.setting import read_setting
from flockmq_broker.api.security import ManifestSignatureError
from flockmq_broker.api.topics import parse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class RefusedSettings:
    """The refused settings of one device. There is at most one for each topic that the mesh retains.

    Args:
        device: The device's name.
        retained: Returns the payload that is retained on a topic.
    """

    def __init__(self, device: str, retained: Callable[[str], bytes | None]) -> None:
        self._device = device
        self._retained = retained
        self._refused: dict[str, tuple[bytes, ProblemFinding]] = {}
        """By topic: the payload and its problem."""

    def add(self, topic: str, payload: bytes, error: Exception) -> None:
        """Record a refusal, unless the setting is for another device or has been replaced."""
        if isinstance(error, SettingError) and _is_null(topic, payload):
            return  # the way to withdraw a setting for which a full table has no room
        is_for_this_device = parse(topic).get("device", self._device) == self._device
        if is_for_this_device and self._retained(topic) == payload:
            self._refused[topic] = payload, _problem(topic, error)

    def discard(self, topic: str, payload: bytes) -> None:
        """Forget the refusal of a payload that is about to be checked again."""
        if topic in self._refused and self._refused[topic][0] == payload:
            del self._refused[topic]

    def problems(self) -> Iterator[ProblemFinding]:
        """Yield a problem for each refused setting that the mesh still retains."""
        for topic, (payload, problem) in self._refused.items():
            if self._retained(topic) == payload:
                yield problem


def _is_null(topic: str, payload: bytes) -> bool:
    with suppress(ManifestSignatureError, SettingError):
        return read_setting(read_document(None, topic, payload).data).read() is None
    return False


def _problem(topic: str, error: Exception) -> ProblemFinding:
    key, ids = key_of(topic), parse(topic)
    kind, what, command = (
        "setting",
        f"the setting {format_key(key)} is refused",
        "`flockmq setting set`",
    )
    if is_hall(ids["name"]):
        what, command = f"{what}, so the previous floor plan still applies", "`flockmq hall set`"
    elif key == STOP_SETTING:
        command = "`flockmq swarm stop` or `go`"
        if isinstance(error, DocumentRefusedError):
            what = f"{what}, so a go has no effect; a stop still applies"
    if isinstance(error, DocumentRefusedError):
        why = "it was signed with a key that its operator has replaced"
        do = f"run {command} again; if no operator has made this change, revoke the one who signed it"
    else:
        kind = "hall" if is_hall(ids["name"]) else kind
        why, do = str(error), f"correct it, and run {command}"
    return ProblemFinding(kind, what, why, do, about=f"setting {key}")

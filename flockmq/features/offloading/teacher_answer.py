"""A teacher's answer together with the input that it is about, for the parts that learn from it."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from flockmq_agent.core.interfaces.backend import FloatArray
    from flockmq_agent.models.manifest import Manifest


class TeacherAnswer(NamedTuple):
    """A usable answer of a teacher, in terms of the student's classes. Its arrays must not be modified."""

    manifest: Manifest
    """The student's version."""
    values: FloatArray
    """The student's input."""
    scores: FloatArray
    """The teacher's scores, flat, in the order of the student's classes (`models/class_mapping.py`)."""
    best: int | None
    """The position of the teacher's best class among the student's; None if the student has no class of that name."""
    teacher: str
    teacher_version: str

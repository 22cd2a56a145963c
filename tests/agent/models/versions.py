"""Builds versions from bytes that are not models, with known differences."""

from random import Random

from flockmq_agent.engine.model_kinds import Kind
from flockmq_agent.models.file_digests import digests_of
from flockmq_agent.models.manifest import Draft, Variant
from tests.agent.models.manifests import manifest

NEW = Random(1).randbytes(50_000)


def changed(count, seed=2):
    """Return the new file with this many bytes changed back."""
    old, random = bytearray(NEW), Random(seed)
    for at in random.sample(range(len(old)), count):
        old[at] ^= random.randint(1, 255)
    return bytes(old)


def draft(version, **files):
    kinds = {Kind(name): data for name, data in files.items()}
    fields = {name: getattr(manifest(), name) for name in Draft.__struct_fields__}
    variants = tuple(Variant(kind=kind, content=digests_of(data)) for kind, data in kinds.items())
    return Draft(**fields | {"version": version, "variants": variants}), kinds

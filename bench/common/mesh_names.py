"""Functions of the measured checkout's broker. With `--against`, that may be 0.11.0, which has other names for them."""

from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING or find_spec("flockmq_broker.mesh.wire.fanout"):
    from flockmq_broker.mesh.wire.fanout import has_limited_fanout
    from flockmq_broker.topics.contract import delivery_policy
else:
    from flockmq_broker.mesh.wire.narrow import is_narrow as has_limited_fanout

    from flockmq_broker.topics.contract import place as delivery_policy

__all__ = ["delivery_policy", "has_limited_fanout"]

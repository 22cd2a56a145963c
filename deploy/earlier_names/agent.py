"""The name of `flockmq_agent` in releases 0.1.0 and 0.2.0, for programs written against them."""

from flockmq.earlier_names import replace_shim

replace_shim(__name__)

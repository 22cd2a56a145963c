"""Benchmarks that compare flockmq with its alternatives; run `python -m bench NAME`. This package is not shipped.

`benchmarks/` has one module for each NAME. The other folders hold support code: `common/` for all benchmarks,
`systems/` for `chain`, `brokers/` for `mosquitto`, `fleets/` for `heal`, `models/` for
`models`, `inference/` for `infer`, and `attackers/` for `attacks`.
"""

import sys

from bench.common.checkouts import import_path

# An installed flockmq may be that of another checkout.
sys.path[:0] = [folder for folder in map(str, import_path()) if folder not in sys.path]

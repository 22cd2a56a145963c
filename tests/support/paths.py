"""Folders of the checkout that tests read."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
DATA = ROOT / "tests" / "data"
AGENT = ROOT / "agent" / "flockmq_agent"
BROKER = ROOT / "broker" / "flockmq_broker"
FEATURES = ROOT / "flockmq" / "features"
SHIPPED_MODELS = AGENT / "apps" / "traffic" / "models"
IMPORT_PATH = f"{ROOT}:{AGENT.parent}:{BROKER.parent}"
"""The `PYTHONPATH` with which another environment's Python imports this checkout."""

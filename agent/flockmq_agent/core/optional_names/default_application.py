"""The application that a device runs if device.toml names no other: the traffic scenario in `optional/junctions`.

The factories keep their released names, which every release since 0.5.0 understands (`flockmq/earlier_names.py`).
"""

from pathlib import Path
from typing import Final

SENSOR_FACTORY: Final = "flockmq_agent.apps.traffic.sensor:make"
FEATURES_FACTORY: Final = "flockmq_agent.apps.traffic.forecast:make"
MODEL_NAME: Final = "forecaster"
DATA_FOLDER: Final = Path(__file__).parents[2] / "apps/traffic"
MODELS_FOLDER: Final = DATA_FOLDER / "models"
"""The model packages that ship with flockmq."""

"""The application that a device runs if device.toml names no other: the traffic scenario in `apps/traffic`.

It is named by strings and paths only, since the layers below `apps` must not import it.
"""

from pathlib import Path
from typing import Final

SENSOR_FACTORY: Final = "flockmq_agent.apps.traffic.sensor:make"
FEATURES_FACTORY: Final = "flockmq_agent.apps.traffic.forecast:make"
MODEL_NAME: Final = "forecaster"
MODELS_FOLDER: Final = Path(__file__).parents[2] / "apps/traffic/models"
"""The model packages that ship with flockmq."""
PATH_OPTIONS: Final = {SENSOR_FACTORY: ("directory",), FEATURES_FACTORY: ("network",)}
"""The options of each factory that are paths of files or folders."""

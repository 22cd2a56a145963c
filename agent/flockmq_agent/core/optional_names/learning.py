"""`[learn]` of device.toml."""

from typing import Annotated, Final

from msgspec import Meta

from flockmq_agent.core.config.tables.types import ConfigTable

NO_LEARNING: Final = "to teach this device labels, add [learn] to its device.toml"


class LearnConfig(ConfigTable, frozen=True):
    """`[learn]`: lets users teach this device labels for its model's feature vectors."""

    share: bool = False
    """Publish the mean of each label's examples to the other devices of the site."""
    output: Annotated[str, Meta(max_length=128)] = ""
    """The output with the features, if the model has several."""
    refit: bool | None = None
    """Whether the device takes part in `flockmq model refit`, whose updates reveal which classes were taught. By
    default it does, but uses the labels of an earlier release only with `share` or `keep_answers`."""

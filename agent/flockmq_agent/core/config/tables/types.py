"""Types that the tables of device.toml share."""

from pathlib import Path
from typing import Annotated, Final, Self, TypeAlias

import msgspec
from msgspec import Meta

ID_PATTERN: Final = r"^[a-z0-9-]{1,32}\Z"
ID_WORDS: Final = "1 to 32 characters of a-z, 0-9 and -"
"""ID_PATTERN in words, for error messages."""

Id: TypeAlias = Annotated[str, Meta(pattern=ID_PATTERN)]
RemotePort: TypeAlias = Annotated[int, Meta(ge=1, le=65_535)]
"""A port to connect to. Unlike a listening port, it cannot be 0."""


class ConfigTable(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A table of device.toml."""

    def beside(self, folder: Path) -> Self:
        """Return a copy whose relative paths start at `folder`."""
        files = {
            name: str(folder / value)
            for name in self.__struct_fields__
            if name.endswith("_file") and (value := getattr(self, name)) is not None
        }
        return msgspec.structs.replace(self, **files)

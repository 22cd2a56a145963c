"""Finds the packages (`package.py`) in a folder, and their files by digest.

The default folder ships with flockmq. It is scanned again when a requested file is missing. It may be empty or missing,
since devices fetch versions from each other.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from flockmq_agent.contract.errors import ModelMissing
from flockmq_agent.core.optional_names import default_application
from flockmq_agent.models.packages.package import PACKAGE_FILE, Package, read_package
from flockmq_broker.api.runtime import get_logger

if TYPE_CHECKING:
    from flockmq_agent.models.file_digests import FileDigests

logger = get_logger(__name__)


class PackageFolder:
    """The packages in one folder.

    Args:
        directory: The folder; None for the models that ship with flockmq.

    Raises:
        ModelMissing: It cannot be read.
    """

    def __init__(self, directory: str | None = None) -> None:
        self._directory = Path(directory) if directory else default_application.MODELS_FOLDER
        self.packages: list[Package] = []
        self.problems: list[str] = []
        """The reasons why packages are ignored."""
        self._contents = self._scan()

    def _scan(self) -> dict[str, Package]:
        """Return the package of each file, by digest. Several threads may scan at once."""
        paths: list[Path] = []
        try:
            next(self._directory.iterdir(), None)  # `glob` treats an unreadable folder as empty
            paths = sorted(self._directory.glob(f"*/{PACKAGE_FILE}"))
        except (FileNotFoundError, ValueError):
            pass  # as if it were empty; a name with a null byte is a ValueError
        except OSError as error:
            raise ModelMissing(
                f"{self._directory} cannot be read: {error.strerror}; correct this, or set directory in [model] to "
                "another folder"
            ) from None
        packages: list[Package] = []
        problems = []
        if not paths:
            problems.append(
                f"{self._directory} contains no model package, so versions come from other devices; `flockmq model "
                "pack` creates one"
            )
        for path in paths:
            try:
                packages.append(read_package(path.parent))
            except ModelMissing as error:
                problems.append(str(error))
        if problems != self.problems:
            logger.warning("models: %s", "; ".join(problems) or "all packages can be used now")
        self.packages, self.problems = packages, problems
        return {sha256: package for package in packages for sha256 in package.files}

    def package(self, name: str, version: str) -> Package:
        """Return the package of a version.

        Raises:
            ModelMissing: There is none.
        """
        for package in self.packages:
            if (package.draft.name, package.draft.version) == (name, version):
                return package
        raise ModelMissing(f"no version {version} of {name} in {self._directory}")

    def holds(self, sha256: str) -> bool:
        """Return whether a variant or delta with this digest is here."""
        if sha256 not in self._contents:
            try:
                self._contents = self._scan()  # the file may be newer than the last scan
            except ModelMissing as error:
                logger.warning("ignored packages: %s", error)
        return sha256 in self._contents

    def content(self, sha256: str) -> FileDigests:
        """Return the digests of a file that `holds` has found, as its package states them."""
        return next(each for each in self._contents[sha256].draft.contents if each.sha256 == sha256)

    def read(self, sha256: str) -> bytes:
        """Return the bytes of a variant or delta, checked against their digest.

        Raises:
            ModelMissing: They are not on this device.
        """
        package = self._contents.get(sha256) if self.holds(sha256) else None
        if package is None:
            raise ModelMissing(f"no model with digest {sha256[:12]} in {self._directory}")
        return package.read_content(sha256)

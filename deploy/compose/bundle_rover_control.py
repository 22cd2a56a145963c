"""Writes the installed package `rover_control` into one file beside it, `rover_control.py`.

A swarm folder's Compose file copies that one file to its agents, as it has since `rover_control` was a single module.
The image itself still imports the package, which Python prefers.
"""

import sys
from pathlib import Path

LOADER = '''"""The package `rover_control` of flockmq, generated as one file."""

import sys
from importlib.machinery import ModuleSpec

_SOURCES = {sources!r}


class _Importer:
    def find_spec(self, name, *_):
        return ModuleSpec(name, self) if name in _SOURCES else None

    def create_module(self, _spec):
        return None

    def exec_module(self, module):
        name = module.__name__
        exec(compile(_SOURCES[name], name.replace(".", "/") + ".py", "exec"), vars(module))

    def get_source(self, name):
        return _SOURCES[name]


__path__ = []
sys.meta_path.insert(0, _Importer())
sys.meta_path[0].exec_module(sys.modules[__name__])
'''


def bundle(package: Path) -> str:
    """Return the text of a module that behaves like the package."""
    return LOADER.format(
        sources={
            f"{package.name}.{file.stem}".removesuffix(".__init__"): file.read_text("utf-8")
            for file in sorted(package.glob("*.py"))
        }
    )


if __name__ == "__main__":
    folder = Path(sys.argv[1])
    folder.with_suffix(".py").write_text(bundle(folder), "utf-8")

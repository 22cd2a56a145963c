"""Runs the page's own code in Node.js."""

import json
import shutil
import subprocess

from tests.support.paths import FEATURES

BROWSER = FEATURES / "http" / "page" / "browser"


def run_script(folder, program):
    """Return what a program prints as JSON. It can import the page's modules from its folder."""
    for path in BROWSER.glob("*.js"):
        shutil.copy(path, folder)
    (folder / "package.json").write_text('{"type": "module"}')
    (folder / "program.js").write_text(program)
    return json.loads(subprocess.check_output(["node", "program.js"], cwd=folder))

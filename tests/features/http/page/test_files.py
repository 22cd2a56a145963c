"""The rules for the files of the page."""

import gzip
import re

from flockmq.features.http.page.files import FILES, PageFiles
from tests.support.paths import FEATURES

PARSES_TEXT = (
    r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\b|new Function|srcdoc|DOMParser"
)
"""What would run or parse a payload."""


def test_files_load_nothing_from_elsewhere():
    texts = {path.name: path.read_text() for path in FEATURES.glob("**/browser/*")}
    for name, text in texts.items():
        addresses = set(re.findall(r"(?:https?:)?//[\w.-]+\.\w+[^\s'\"]*", text))
        assert addresses <= {"http://www.w3.org/2000/svg"}, name
        assert not re.search(PARSES_TEXT, text), name
        assert not re.search(r"<[^>]+\son\w+=|<[^>]+\sstyle=|<style", text), (
            f"{name}: forbidden by the policy"
        )


def test_browsers_load_all_modules_at_once():
    """Otherwise each file would wait for the one that imports it."""
    index = gzip.decompress(PageFiles()._files.compressed["index.html"]).decode()
    named = re.findall(r'"modulepreload" href="page/\w+/(.*?)"', index)
    assert sorted(named) == sorted(path.name for path in FILES.glob("*.js"))

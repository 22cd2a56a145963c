"""Writes all pages of the reference: `make reference`."""

from tools.reference import FOLDER, PAGES, page

for name in PAGES:
    (FOLDER / name).write_text(page(name), encoding="utf-8")

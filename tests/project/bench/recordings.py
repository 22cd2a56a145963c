"""Writes the files of generated recordings."""

import csv
import gzip


def write(path, header, rows):
    with gzip.open(path, "wt", newline="") as file:
        csv.writer(file).writerows([header.split(), *rows])

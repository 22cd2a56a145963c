#!/bin/sh
# Runs the quick tests with Python 3.13, that of Raspberry Pi OS 13, in a temporary environment. It prefers conda-forge's
# build, which lacks some of Linux's calls. Arguments are folders of tests; without any, all run. Exits with 77 if there
# is no such Python.
set -eu
cd "$(dirname "$0")/.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
python=$scratch/python/bin/python
micromamba create --quiet --yes --prefix "$scratch/python" --override-channels --channel conda-forge python=3.13 ||
    python=python3.13
"$python" --version || { echo "check_newer_python.sh: this needs micromamba or python3.13" >&2; exit 77; }
make -s test-quick PYTHON="$python" VENV="$scratch/venv" TESTS="$*"

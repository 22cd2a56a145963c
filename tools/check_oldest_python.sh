#!/bin/sh
# Runs the quick tests with Python 3.11, that of Raspberry Pi OS 12, in a temporary environment. It prefers Debian's
# build, which boards have. Arguments are folders of tests; without any, all run. Exits with 77 if there is no such Python.
set -eu
cd "$(dirname "$0")/.."
python=$(PATH=/usr/bin:$PATH command -v python3.11) || { echo "check_oldest_python.sh: this needs python3.11" >&2; exit 77; }
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
make -s test-quick PYTHON="$python" VENV="$scratch/venv" TESTS="$*"

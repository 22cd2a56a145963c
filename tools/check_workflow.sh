#!/bin/sh
# Lints the hosted workflows with actionlint. If that is not installed, micromamba fetches it into a temporary folder.
set -eu
cd "$(dirname "$0")/.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
PATH=$PATH:$scratch/actionlint/bin
command -v actionlint >/dev/null ||
    micromamba create --quiet --yes --prefix "$scratch/actionlint" --override-channels --channel conda-forge actionlint
actionlint .github/workflows/*.yml

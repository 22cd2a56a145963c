#!/bin/sh
# Upgrades a device from each release to this version and back, as docs/upgrading.md says, in an environment of its own,
# .venv-upgrade. This version is a wheel made from the source distribution. Arguments go to pytest.
set -eu
cd "$(dirname "$0")/.."
environment=$PWD/.venv-upgrade
if ! [ -e "$environment/ready" ]; then
    .venv/bin/python -m venv --clear --without-pip "$environment"
    grep -v '^onnxruntime==' constraints.txt >"$environment/constraints.txt"  # earlier releases need an earlier one
    install() {
        .venv/bin/pip --python "$environment/bin/python" install --quiet --disable-pip-version-check --no-compile \
            -c "$environment/constraints.txt" "$@"
    }
    install hatchling pip
    # The dependencies of release 0.2.0 suit all earlier releases.
    mkdir "$environment/source"
    git archive "$(.venv/bin/python -c 'from sim.devices.releases import COMMITS; print(COMMITS["0.2.0"])')" |
        tar -x -C "$environment/source"
    install --no-build-isolation "$environment/source"
    rm -r "$environment/source"
    touch "$environment/ready"
fi
rm -rf "$environment/today"
"$environment/bin/hatchling" build -t sdist -d "$environment/today"
"$environment/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation \
    -w "$environment/today" "$environment"/today/*.tar.gz
unset PYTHONPATH  # the environment would use it, too
export FLOCKMQ_UPGRADE="$environment"
exec .venv/bin/python -m pytest "$@" tests/release/test_upgrade.py

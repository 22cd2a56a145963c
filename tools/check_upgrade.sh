#!/bin/sh
# Upgrades a device from each release to this version and back, as docs/upgrading.md says, in an environment of its own,
# .venv-upgrade. This version is a wheel made from the source distribution. Arguments go to pytest.
set -eu
cd "$(dirname "$0")/.."
environment=$PWD/.venv-upgrade
releases=$(.venv/bin/python -c 'from sim.devices.releases import COMMITS; print(*map("=".join, COMMITS.items()))')
if ! grep -qsxF "$releases" "$environment/ready"; then
    .venv/bin/python -m venv --clear --without-pip "$environment"
    grep -v '^onnxruntime==' constraints.txt >"$environment/constraints.txt"  # earlier releases need an earlier one
    install() {
        .venv/bin/pip --python "$environment/bin/python" install --quiet --disable-pip-version-check --no-compile \
            -c "$environment/constraints.txt" "$@"
    }
    install hatchling pip
    for release in $releases; do
        mkdir "$environment/source"
        git archive "${release#*=}" | tar -x -C "$environment/source"
        (cd "$environment/source" && "$environment/bin/hatchling" build -t wheel -d "$environment/${release%=*}")
        rm -r "$environment/source"
    done
    install "$environment"/0.2.0/*.whl
    echo "$releases" >"$environment/ready"
fi
rm -rf "$environment/today"
"$environment/bin/hatchling" build -t sdist -d "$environment/today"
"$environment/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --no-build-isolation \
    -w "$environment/today" "$environment"/today/*.tar.gz
unset PYTHONPATH  # the environment would use it, too
export FLOCKMQ_UPGRADE="$environment"
exec .venv/bin/python -m pytest "$@" tests/release/test_upgrade.py

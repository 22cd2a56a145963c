#!/bin/sh
# Upgrades a device from each release to this version and back, as CHANGELOG.md says, in an environment of its own,
# .venv-upgrade. This version is a wheel made from the source distribution. Arguments go to pytest.
set -eu
cd "$(dirname "$0")/.."
environment=.venv-upgrade
pip="$environment/bin/pip --quiet --disable-pip-version-check"
wheel="$pip wheel --no-deps --no-build-isolation -w"
if ! [ -e "$environment/ready" ]; then
    "${PYTHON:-python3}" -m venv --clear "$environment"
    grep -v '^onnxruntime==' constraints.txt >"$environment/constraints.txt"  # earlier releases need an earlier one
    $pip install -c "$environment/constraints.txt" hatchling
    for release in 0.1.0=072a2fe 0.2.0=b13fdecb 0.3.0=04adbcca; do
        $wheel "$environment/${release%=*}" "git+file://$PWD@${release#*=}"
    done
    $pip install -c "$environment/constraints.txt" "$environment"/0.2.0/*.whl
    touch "$environment/ready"
fi
rm -rf "$environment/today"
"$environment/bin/hatchling" build -t sdist -d "$environment/today"
$wheel "$environment/today" "$environment"/today/*.tar.gz
unset PYTHONPATH  # the environment would use it, too
export FLOCKMQ_UPGRADE="$PWD/$environment"
exec .venv/bin/python -m pytest "$@" tests/test_upgrade.py

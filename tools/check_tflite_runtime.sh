#!/bin/sh
# Runs the inference tests where only tflite-runtime with numpy 1 is installed, as on 32-bit
# Raspberry Pi OS. Needs Python 3.11 (the last one with a wheel), or exits with 77.
# The environment is made once, in .venv-tflite.
set -eu
cd "$(dirname "$0")/.."
environment=.venv-tflite
if ! [ -e "$environment/ready" ]; then
    python=$(PATH=/usr/bin:$PATH command -v python3.11) || { echo "check_tflite_runtime.sh: this needs python3.11" >&2; exit 77; }
    "$python" -m venv --clear --without-pip "$environment"
    .venv/bin/pip --python "$environment/bin/python" install --quiet --disable-pip-version-check \
        tflite-runtime==2.14.0 numpy==1.26.4 msgspec==0.23.0 orjson==3.13.0 lz4==4.4.5 \
        pytest==9.2.0 pytest-asyncio==1.5.0 pytest-timeout==2.4.0 pytest-xdist==3.9.0
    touch "$environment/ready"
fi
# --confcutdir: the conftest of all other tests needs what is not installed here.
# -m "": also tests that only pass here.
PYTHONPATH=.:agent:broker exec "$environment/bin/python" -m pytest --confcutdir=tests/agent/engine -p no:cacheprovider \
    -m "" "$@" tests/agent/engine/test_infer_*.py

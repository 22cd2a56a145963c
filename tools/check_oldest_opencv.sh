#!/bin/sh
# Runs the cameras' tests with the oldest OpenCV that pyproject.toml allows and with numpy 1, which the installer takes
# beside the picamera2 of Raspberry Pi OS 12. The two packages go in front of those of .venv.
set -eu
cd "$(dirname "$0")/.."
python=${VENV:-.venv}/bin/python
oldest=$(sed -n 's/.*"opencv-python-headless>=\([0-9.]*\).*/\1/p' pyproject.toml)
packages=$(mktemp -d)
trap 'rm -rf "$packages"' EXIT
"$python" -m pip install --quiet --disable-pip-version-check --no-deps --no-compile --only-binary :all: \
    --target "$packages" "opencv-python-headless==$oldest.*" "numpy==1.26.4; python_version < '3.13'"
export PYTHONPATH="$packages${PYTHONPATH:+:$PYTHONPATH}"
# Tests would be skipped if OpenCV could not be loaded.
"$python" -c "import cv2; assert cv2.__version__.startswith('$oldest'), cv2.__version__"
"$python" -m pytest -p no:cacheprovider -m "not slow and not long" "$@" tests/features/cameras

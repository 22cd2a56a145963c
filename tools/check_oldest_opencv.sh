#!/bin/sh
# Runs the cameras' tests with the oldest OpenCV that pyproject.toml allows and with numpy 1, which the installer takes
# beside the picamera2 of Raspberry Pi OS 12. That system has Python 3.11; without it, this exits with 77.
set -eu
cd "$(dirname "$0")/.."
system=$(PATH=/usr/bin:$PATH command -v python3.11) || { echo "check_oldest_opencv.sh: this needs python3.11" >&2; exit 77; }
oldest=$(sed -n 's/.*"opencv-python-headless>=\([0-9.]*\).*/\1/p' pyproject.toml)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
make -s develop PYTHON="$system" VENV="$scratch/venv" >/dev/null
python=$scratch/venv/bin/python
"$python" -m pip install --quiet --disable-pip-version-check --no-deps --no-compile --only-binary :all: \
    "opencv-python-headless==$oldest.*" numpy==1.26.4 "ml-dtypes<0.7"  # later ones need numpy 2
# Tests would be skipped if OpenCV could not be loaded.
"$python" -c "import cv2; assert cv2.__version__.startswith('$oldest'), cv2.__version__"
"$python" -m pytest -p no:cacheprovider -m "not slow and not long" "$@" tests/features/cameras

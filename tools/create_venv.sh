#!/bin/sh
# Creates the Makefile's virtual environment: `tools/create_venv.sh FOLDER [PYTHON]`, in the clone. If the machine has
# no Python that flockmq supports, uv downloads the one in .python-version. uv itself is installed in FOLDER-uv.
set -eu
venv=$1 python=${2:-}
wanted=$(cat .python-version)
uv=$venv-uv/bin/uv

fail() { printf '%s\n' "$@" >&2; exit 1; }
suits() { "$1" -c 'import ensurepip, sys; sys.exit(not (3, 11) <= sys.version_info[:2] <= (3, 14))' 2>/dev/null; }
exists() { "$venv/bin/pip" --version >/dev/null 2>&1; }
python_from_uv() { "$uv" python find --system --no-project --managed-python "$wanted" 2>/dev/null; }

install_uv() {
  [ ! -x "$uv" ] || return 0
  for each in python3 /usr/bin/python3 python3.15; do
    # pyenv's python3 would refuse to run here, since it lacks the Python in .python-version.
    found=$(cd / && "$each" -c 'import ensurepip, sys; print(sys.executable)' 2>/dev/null) || continue
    "$found" -m venv --clear "$venv-uv"
    "$venv-uv/bin/pip" install --quiet --disable-pip-version-check -c constraints.txt uv
    return
  done
  fail "flockmq needs Python with venv (Debian: python3-venv)"
}

choose_python() {
  for python in "python$wanted" /usr/bin/python3 python3 python3.13 python3.12 python3.11; do
    if suits "$python"; then return; fi
  done
  install_uv
  if python=$(python_from_uv); then return; fi
  echo "flockmq needs Python 3.11 to 3.14, so uv is downloading Python $wanted."
  "$uv" python install --no-bin "$wanted" ||
    fail "Python $wanted could not be downloaded. Once this machine can reach GitHub, run this command, and then make again:" \
      "  $uv python install $wanted"
  python=$(python_from_uv) || fail "uv cannot find the Python that it has installed; pass one to make, as in PYTHON=python$wanted"
}

# An environment keeps its Python, unless another one is named. Two in one folder would break it.
if [ -z "$python" ]; then
  if exists; then exit; fi
  choose_python
else
  suits "$python" || fail "$python is not Python 3.11 to 3.14 with venv (Debian: python3-venv); without PYTHON, make finds one itself"
  if exists && [ "$("$venv/bin/python" -VV)" = "$("$python" -VV)" ]; then exit; fi
fi
"$python" -m venv --clear "$venv"

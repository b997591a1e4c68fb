#!/usr/bin/env bash
# Builds the Python wheel, installs it into a clean virtual environment outside the checkout, checks the types of its
# source, and tests the installed package against real clusters.
#
#   ROWEN=target/release/rowen tests/python/run.sh [--all | --install | --install-all] [PYTEST_OPTION...]
#
# ROWEN              The binary.
# ROWEN_CI_CACHE     The directory that keeps installed tools between runs.
# --all              Also tests the Lightning and Hugging Face callbacks. Requires micromamba.
# --install          Installs the dependencies and runs nothing.
# --install-all      Installs the dependencies of --all and runs nothing.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/frameworks/common.sh
. "$here/../frameworks/common.sh"
export PYTHONDONTWRITEBYTECODE=1 PIP_DISABLE_PIP_VERSION_CHECK=1
unset PYTHONPATH TORCH_PYTHON

main() {
  trap finish EXIT
  local mode='' name
  case ${1:-} in --all | --install | --install-all) mode=$1 && shift ;; esac
  [[ $mode == --install* || -x $ROWEN ]] || die "cannot run $ROWEN; build it, or set ROWEN to another binary"
  ROWEN=$(realpath -m "$ROWEN")

  name=python-$(sha256sum <"$here/requirements.txt" | cut -c1-8)
  once "$name" install_tools
  tools=$(python_of "$name")
  [[ $mode != *-all ]] || conda launchers
  [[ $mode != --install* ]] || return 0

  cd "$work"
  install_wheel
  check_types
  local selection=(--ignore "$here/test_callbacks.py")
  # The environment is missing only if `conda` has reported a skip.
  if [[ $mode == --all && -x $(python_of launchers) ]]; then
    export TORCH_PYTHON
    TORCH_PYTHON=$(python_of launchers)
    check_types --python-executable "$TORCH_PYTHON"
    selection=()
  fi
  # Only pytest itself is borrowed from the tools. Tasks run in the clean environment without it.
  PYTHONPATH=$("$tools" -c 'import sysconfig; print(sysconfig.get_path("purelib"))') \
    clean/bin/python -m pytest --quiet -p no:cacheprovider --basetemp "$work/tmp" "${selection[@]}" "$here" "$@"
}

install_tools() {
  python3 -m venv "$1"
  "$1/bin/pip" install --quiet --no-compile -r "$here/requirements.txt"
}

# Without an index, the installation fails if the wheel has a dependency.
install_wheel() {
  "$tools" -m pip wheel --quiet --no-build-isolation --no-index --wheel-dir dist "$root/python"
  python3 -m venv --without-pip clean
  "$tools" -m pip --python clean/bin/python install --quiet --no-index dist/rowen-*-py3-none-any.whl
  clean/bin/python -I -c 'import rowen; print("installed rowen", rowen.__version__)'
}

# check_types [MYPY_OPTION...]
check_types() {
  "$tools" -m mypy --strict --config-file "$root/python/pyproject.toml" --cache-dir "${tools%/bin/*}/mypy-$#" \
    "$@" "$root/python/src/rowen"
}

main "$@"

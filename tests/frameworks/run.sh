#!/usr/bin/env bash
# Real frameworks under Rowen: starts `rowen dev` with four nodes, installs what the
# examples need, and runs the test_*.py beside this file.
#
#   ROWEN=target/release/rowen tests/frameworks/run.sh [--all | --install-all]
#
# ROWEN            the binary
# ROWEN_ADDR       a cluster that already runs (four idle nodes of 8 GPUs); none is started then
# ROWEN_CI_CACHE   keeps what is installed between runs
# --all            also PyTorch with the launchers and libraries above it, and a language model: about 4 GB
# --install-all    installs the dependencies of --all and runs nothing
#
# What needs/*.yaml name is installed by micromamba, and skipped where that is missing.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
cache=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}
export ROWEN=${ROWEN:-$root/target/release/rowen}
work=$(mktemp -d "${TMPDIR:-/tmp}/rowen-frameworks.XXXXXX")
export ROWEN_TEST_DIR=$work PYTHONDONTWRITEBYTECODE=1
dev_pid=

main() {
  local all=${1:-}
  [[ $all == "" || $all == --all || $all == --install-all ]] || die "unknown flag $all; use --all or --install-all"
  [[ $all == --install-all || -x $ROWEN ]] || die "ROWEN: $ROWEN is no program; build it or name another"
  ROWEN=$(realpath -m "$ROWEN")
  trap finish EXIT
  # Before the cluster starts, so that a long installation does not run beside it.
  venv jax
  venv submitit
  conda mpi4
  conda mpi5
  conda steps
  if [[ -n $all ]]; then
    venv smollm
    conda launchers
  fi
  [[ $all != --install-all ]] || return 0
  [[ -n ${ROWEN_ADDR:-} ]] || start_dev

  local failed=0
  PYTHON=python3 python3 "$here/test_sh.py" || failed=1
  PYTHON=$(python_of jax) python3 "$here/test_jax.py" || failed=1
  PYTHON=$(python_of submitit) python3 "$here/test_submitit.py" || failed=1
  if command -v micromamba >/dev/null; then
    PYTHON=$(python_of mpi4) python3 "$here/test_mpi.py" || failed=1
    PYTHON=$(python_of mpi5) python3 "$here/test_mpi.py" || failed=1
    # The batch script also runs torchrun if PyTorch is installed.
    TORCH_PYTHON=${all:+$(python_of launchers)} PYTHON=$(python_of steps) python3 "$here/test_sessions.py" || failed=1
  fi
  if [[ $all == --all ]] && command -v micromamba >/dev/null; then
    PYTHON=$(python_of smollm) python3 "$here/test_smollm.py" || failed=1
    PYTHON=$(python_of launchers) python3 "$here/test_torch.py" || failed=1
    PYTHON=$(python_of launchers) python3 "$here/test_launchers.py" || failed=1
  fi
  return "$failed"
}

# Four nodes and the address to reach them by. The one place that knows the flags of `dev`.
start_dev() {
  local port
  port=$(python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])')
  export ROWEN_ADDR=127.0.0.1:$port
  "$ROWEN" dev --data "$work/data" --nodes 4 --listen "$ROWEN_ADDR" >"$work/dev.log" 2>&1 &
  dev_pid=$!
}

# $cache/NAME-HASH holds a virtual environment with what NAME needs from PyPI, installed once.
venv() {
  once "$1" with_pip "$@"
}

# The same with a Python of its own, and libraries that PyPI has for CUDA only.
conda() {
  if command -v micromamba >/dev/null; then
    once "$1" with_micromamba "$1"
  else
    echo "!!! SKIPPED micromamba: micromamba is not installed, so $1 was not tested"
  fi
}

once() {
  local name=$1; shift
  local folder began=$SECONDS
  folder=$(folder_of "$name")
  mkdir -p "$cache"
  exec {lock}>"$folder.lock"
  flock "$lock"
  if [[ ! -e $folder/complete ]]; then
    rm -rf "$folder"
    "$@" "$folder"
    touch "$folder/complete"
    echo "$name: installed in $((SECONDS - began)) s, $(du -sm "$folder" | cut -f1) MB"
  fi
  exec {lock}>&-
}

# NAME [PIP'S FLAGS...] FOLDER
with_pip() {
  local name=$1 folder=${*: -1}
  python3 -m venv "$folder"
  "$folder/bin/pip" install --quiet --disable-pip-version-check "${@:2:$#-2}" -r "$(needs_of "$name")"
}

with_micromamba() {
  local name=$1 folder=$2
  MAMBA_ROOT_PREFIX=$cache/micromamba micromamba create --yes --quiet --prefix "$folder" \
    --file "$here/needs/$name.yaml" >/dev/null
  [[ -e $here/needs/$name.txt ]] || return 0
  # DeepSpeed's installation looks at the PyTorch that is there.
  "$folder/bin/pip" install --quiet --disable-pip-version-check --root-user-action ignore \
    --no-build-isolation -r "$here/needs/$name.txt"
}

# The files that say what NAME needs.
needs_of() {
  ls "$root/examples/$1/requirements.txt" "$here/needs/$1".{txt,yaml} 2>/dev/null || true
}

folder_of() {
  echo "$cache/$1-$( { python3 --version; needs_of "$1" | xargs cat; } | sha256sum | cut -c1-12)"
}

python_of() {
  echo "$(folder_of "$1")/bin/python"
}

finish() {
  local code=$?
  if [[ -n $dev_pid ]]; then
    kill "$dev_pid" 2>/dev/null || true
    wait "$dev_pid" 2>/dev/null || true
    [[ $code == 0 ]] || { echo "--- the end of rowen dev's output:"; tail -n 30 "$work/dev.log"; }
  fi
  rm -rf "$work"
  exit "$code"
}

die() {
  echo "$1" >&2
  exit 2
}

main "$@"

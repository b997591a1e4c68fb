# shellcheck shell=bash
# Cached Python environments and a test cluster, for tests/frameworks/run.sh and tests/slurm/clients/run.sh.
# Source this file, then run `trap finish EXIT` to stop the cluster and remove the work directory.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# shellcheck source=tests/needs.sh
. "$root/tests/needs.sh"
cache=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}
export ROWEN=${ROWEN:-$root/target/release/rowen}
work=$(mktemp -d "${TMPDIR:-/tmp}/rowen-frameworks.XXXXXX")
export ROWEN_TEST_DIR=$work
dev_pid=

# Four nodes and the address to reach them by. The one place that knows the flags of `dev`.
start_dev() {
  local port
  port=$("$root/dev/testbed/ports.py" $$)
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
  conda_create "$folder" --file "$root/tests/frameworks/needs/$name.yaml"
  [[ -e $root/tests/frameworks/needs/$name.txt ]] || return 0
  # DeepSpeed's installation looks at the PyTorch that is there.
  "$folder/bin/pip" install --quiet --disable-pip-version-check --root-user-action ignore \
    --no-build-isolation -r "$root/tests/frameworks/needs/$name.txt"
}

# The files that say what NAME needs.
needs_of() {
  ls "$root/examples/$1/requirements.txt" "$root"/tests/{frameworks,slurm/clients}/needs/"$1".{txt,yaml} 2>/dev/null || true
}

folder_of() {
  echo "$cache/$1-$( { python3 --version; needs_of "$1" | xargs cat; } | sha256sum | cut -c1-12)"
}

python_of() {
  echo "$(folder_of "$1")/bin/python"
}

# finish [CODE]: exits with CODE, or with the last command's code.
finish() {
  local code=${1:-$?}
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

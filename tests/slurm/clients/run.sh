#!/usr/bin/env bash
# Runs unmodified Slurm clients against Rowen's Slurm commands. The clients run concurrently on one `rowen dev` cluster.
#
#   ROWEN=target/release/rowen tests/slurm/clients/run.sh [--all | --install-all | NAME...]
#
# ROWEN            The binary.
# ROWEN_ADDR       A running cluster with four idle nodes of 8 GPUs [default: start one].
# ROWEN_CI_CACHE   The directory that keeps installed clients between runs.
# --all            Also runs the slow clients. `launchers` (torchrun and Lightning) requires micromamba.
# --install-all    Installs all clients and runs nothing.
# NAME...          Runs only these clients.
set -euo pipefail

quick=(submitit torchx parsl dask snakemake reportseff)
slow=(torchx-nightly ray launchers)

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/frameworks/common.sh
. "$here/../../frameworks/common.sh"
declare -A pids=()

main() {
  trap stop_tests EXIT
  local name names
  case $* in
    "") names=("${quick[@]}") ;;
    --all | --install-all) names=("${quick[@]}" "${slow[@]}") ;;
    *) names=("$@") ;;
  esac
  for name in "${names[@]}"; do
    [[ " ${quick[*]} ${slow[*]} " == *" $name "* ]] ||
      die "unknown client $name; use --all, --install-all or any of: ${quick[*]} ${slow[*]}"
  done
  [[ $* == --install-all || -x $ROWEN ]] || die "cannot run $ROWEN; build it, or set ROWEN to another binary"
  ROWEN=$(realpath -m "$ROWEN")

  for name in "${names[@]}"; do
    if [[ $name == launchers ]]; then conda "$name"; else venv "$name" --no-compile; fi
  done
  [[ $* != --install-all ]] || return 0
  "$ROWEN" slurm install "$work/bin"
  [[ -n ${ROWEN_ADDR:-} ]] || start_dev
  test_concurrently "${names[@]}"
}

# Prints the output of each client in one piece.
test_concurrently() {
  local name failed=0
  for name; do
    # An environment is missing only if `conda` has reported a skip.
    [[ -x $(python_of "$name") ]] || continue
    test_client "$name" >"$work/$name.log" 2>&1 &
    pids[$name]=$!
  done
  for name; do
    [[ -n ${pids[$name]:-} ]] || continue
    wait "${pids[$name]}" || failed=1
    unset "pids[$name]"
    cat "$work/$name.log"
  done
  return "$failed"
}

# Runs a client's test in a directory of its own. Jobs inherit this environment through `sbatch`.
test_client() {
  local name=$1
  PYTHON=$(python_of "$name")
  # Rowen's commands come first, because the machine may also have Slurm's.
  export PYTHON PATH=$work/bin:${PYTHON%/*}:$PATH PYTHONPATH=$root/tests/frameworks HOME=$work/$name
  # Compiling only the imported modules is much faster than letting pip compile all of them.
  export PYTHONPYCACHEPREFIX=$cache/bytecode
  unset PYTHONDONTWRITEBYTECODE
  mkdir "$HOME"
  cd "$HOME"
  exec timeout --verbose 600 "$PYTHON" "$here/test_${name%-nightly}.py"
}

# After an interruption, a surviving test would find the machine's own Slurm commands in place of the removed links.
stop_tests() {
  local code=$?
  if ((${#pids[@]} > 0)); then
    kill "${pids[@]}" 2>/dev/null || true
    wait "${pids[@]}" || true
  fi
  finish "$code"
}

main "$@"

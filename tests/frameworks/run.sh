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
# shellcheck source=tests/frameworks/common.sh
. "$here/common.sh"
export PYTHONDONTWRITEBYTECODE=1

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
  need_packages libopenmpi-dev
  if [[ -n $all ]]; then
    # DeepSpeed compiles C++, and Ultralytics loads OpenCV.
    need_packages g++ libgl1 libglib2.0-0
    venv smollm
    conda launchers
  fi
  [[ $all != --install-all ]] || return 0
  [[ -n ${ROWEN_ADDR:-} ]] || start_dev

  local failed=0
  PYTHON=python3 python3 "$here/test_sh.py" || failed=1
  PYTHON=$(python_of jax) python3 "$here/test_jax.py" || failed=1
  PYTHON=$(python_of submitit) python3 "$here/test_submitit.py" || failed=1
  PYTHON=python3 python3 "$here/test_pmix.py" || failed=1
  "$here/pmix_isolated.sh" || failed=1
  if command -v micromamba >/dev/null; then
    # As in a container, these clients have other versions of PMIx than the server. The last run replaces the server.
    MPI_PREFIX=$(folder_of mpi4) PYTHON=python3 python3 "$here/test_pmix.py" all-reduce || failed=1
    MPI_PREFIX=$(folder_of mpi5) PYTHON=python3 python3 "$here/test_pmix.py" all-reduce || failed=1
    MPI_PREFIX=$(folder_of mpi5) PMIX_LIBRARY_DIR=$(folder_of mpi5)/lib PYTHON=python3 \
      python3 "$here/test_pmix.py" all-reduce workers MPI_Abort || failed=1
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

main "$@"

#!/usr/bin/env bash
# Runs unmodified tools that drive a Slurm cluster over SSH. Each tool runs in namespaces with only a loopback interface,
# together with a login node and a cluster of its own. Needs root and micromamba.
#
#   ROWEN=target/release/rowen tests/slurm/clients/ssh/run.sh [--install | skypilot | dstack]...
#
# ROWEN            The binary.
# ROWEN_CI_CACHE   The directory that keeps installed tools between runs.
# DSTACK_RUNNER    A copy of `dstack-runner`, which dstack's containers download. It is not on PyPI.
# --install        Installs both tools and runs nothing.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/frameworks/common.sh
. "$here/../../../frameworks/common.sh"

main() {
  trap finish EXIT
  local tool status=0 tools=("$@")
  [[ -n $* && $* != --install ]] || tools=(skypilot dstack)
  need_namespaces
  [[ $* == --install || -x $ROWEN ]] || die "cannot run $ROWEN; build it, or set ROWEN to another binary"

  need_packages curl iproute2 openssh-client openssh-server rsync
  for tool in "${tools[@]}"; do
    case $tool in
      skypilot) once skypilot with_wheels ;;
      dstack) venv dstack --no-compile && "$root/tests/containers/run.sh" --install ;;
      *) die "unknown tool $tool; use --install, skypilot or dstack" ;;
    esac
  done
  [[ $* != --install ]] || return 0

  for tool in "${tools[@]}"; do
    # An empty environment keeps proxies and cloud credentials away from the tools.
    timeout --verbose --signal KILL 900 unshare --mount --net --ipc --uts --pid --kill-child --mount-proc \
      env --ignore-environment PATH=/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8 ROWEN="$(realpath "$ROWEN")" \
      TOOL="$(folder_of "$tool")" RUNTIMES="$cache/containers" DSTACK_RUNNER="${DSTACK_RUNNER:+$(realpath "$DSTACK_RUNNER")}" \
      bash "$here/$tool.sh" </dev/null || status=1
  done
  return $status
}

# with_wheels FOLDER: installs SkyPilot, and keeps what it would download on each node: uv, Python 3.10 and wheels.
with_wheels() {
  conda_create "$1" python=3.10 pip uv
  "$1/bin/pip" download --quiet --disable-pip-version-check --no-deps --dest "$1/wheels" -r "$(needs_of skypilot)"
  "$1/bin/uv" pip install --quiet --no-cache --python "$1/bin/python" --no-index --find-links "$1/wheels" \
    -r "$(needs_of skypilot)"
}

main "$@"

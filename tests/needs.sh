# shellcheck shell=bash
# Installs or checks the prerequisites of a shell suite. Source this file.

# need_packages PACKAGE...: installs the missing Debian packages.
need_packages() {
  [[ $(dpkg-query --show --showformat '${db:Status-Status}\n' "$@" 2>&1 | sort -u) != installed ]] || return 0
  need_root
  # Suites install concurrently, and apt fails instead of waiting for its own locks.
  DEBIAN_FRONTEND=noninteractive flock --close /run/rowen-apt.lock sh -ec '
    apt-get update --quiet
    apt-get install --quiet --yes --no-install-recommends "$@"' apt "$@"
}

# conda_create PREFIX ARGUMENT...: creates an environment with packages from conda-forge.
conda_create() {
  local packages=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/micromamba output
  mkdir -p "$packages"
  # Concurrent installations fail in a shared package cache, and `--quiet` would hide the error.
  output=$(MAMBA_ROOT_PREFIX=$packages flock --close "$packages" \
    micromamba create --yes --channel conda-forge --prefix "$@" 2>&1) || { echo "$output" >&2 && return 1; }
}

need_root() {
  ((EUID == 0)) || skip_suite root "needs root"
}

need_namespaces() {
  need_root
  unshare --net --mount --pid --mount-proc --kill-child true || skip_suite namespaces "cannot create namespaces"
}

# skip_suite NAME REASON: exits. CI fails unless it allows a skip of this name.
skip_suite() {
  echo "!!! SKIPPED $1: $0 $2" >&2
  exit 0
}

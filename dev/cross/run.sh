#!/usr/bin/env bash
# Checks that the whole workspace, including tests and examples, compiles for 64-bit Arm (GH200, GB200).
# Usage: dev/cross/run.sh [--install]
#
# Needs micromamba on x86-64. The first run installs a toolchain in $ROWEN_CI_CACHE, and --install stops after that.
# A standard library works only with the compiler that built it, so both come from conda-forge.
set -euo pipefail
[[ $# == 0 || $* == --install ]] || { echo "usage: $0 [--install]" >&2; exit 2; }
cd "$(dirname "$0")/../.."

target=aarch64-unknown-linux-gnu
rust=1.94.0
cache=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/cross
tools=$cache/rust-$rust

if [[ ! -e $tools/installed ]]; then
  rm -rf "$tools"
  MAMBA_ROOT_PREFIX=$cache/micromamba micromamba create --yes --quiet --prefix "$tools" --channel conda-forge \
    "rust=$rust" "rust-std-$target=$rust" gcc_impl_linux-aarch64
  touch "$tools/installed"
fi
[[ $# == 0 ]] || exit 0

# Nothing is linked or run for the target, so the C libraries and the build scripts need no optimization.
export CC_aarch64_unknown_linux_gnu=$tools/bin/aarch64-conda-linux-gnu-gcc
export AR_aarch64_unknown_linux_gnu=$tools/bin/aarch64-conda-linux-gnu-ar
export CFLAGS_aarch64_unknown_linux_gnu='-O0 -g0'
export CARGO_TARGET_DIR=$cache/target CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false
export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc
unset RUSTC_WORKSPACE_WRAPPER RUSTFLAGS
RUSTC=$tools/bin/rustc exec "$tools/bin/cargo" check --workspace --all-targets --locked --keep-going --target "$target"

#!/usr/bin/env bash
# Runs Cargo with a toolchain that builds for 64-bit Arm (GH200, GB200). Usage: dev/cross/cargo.sh ARGUMENT...
#
# Needs micromamba on x86-64. The first run installs the toolchain in $ROWEN_CI_CACHE.
# A standard library works only with the compiler that built it, so both come from conda-forge.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/needs.sh
. tests/needs.sh

target=aarch64-unknown-linux-gnu
rust=1.94.0
cache=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/cross
tools=$cache/rust-$rust

if [[ ! -e $tools/installed ]]; then
  rm -rf "$tools"
  conda_create "$tools" "rust=$rust" "rust-std-$target=$rust" gcc_impl_linux-aarch64
  touch "$tools/installed"
fi

# cargo-zigbuild supplies its own C compiler and linker, but only if these variables are unset.
if [[ ${1:-} != zigbuild ]]; then
  export CC_aarch64_unknown_linux_gnu=$tools/bin/aarch64-conda-linux-gnu-gcc
  export AR_aarch64_unknown_linux_gnu=$tools/bin/aarch64-conda-linux-gnu-ar
  export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=$CC_aarch64_unknown_linux_gnu
fi
export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc
export CARGO_BUILD_TARGET=$target CARGO_TARGET_DIR=$cache/target CARGO_INCREMENTAL=0
unset RUSTC_WORKSPACE_WRAPPER RUSTFLAGS
RUSTC=$tools/bin/rustc exec "$tools/bin/cargo" "$@"

#!/usr/bin/env bash
# Tests Rowen on this machine's NVIDIA GPUs, with TLS and default timers, in at most eight minutes. It needs no network and
# changes no setting of a GPU. The GPUs must be unused. Without root, some checks cannot run.
#
#   ROWEN=target/release/rowen tests/gpu/run.sh [--report FILE] [--stand-in LIBRARY] [CHECK...]
#
# ROWEN   the binary
# PYTHON  an interpreter whose PyTorch has CUDA (default: python3)
#
# `--help` lists the checks. `--stand-in target/debug/examples/libnvml.so` rehearses them without a GPU.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
export ROWEN=${ROWEN:-$here/../../target/release/rowen} PYTHON=${PYTHON:-python3}
exec "$PYTHON" -B "$here/test_gpu.py" "$@"

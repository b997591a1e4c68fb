#!/usr/bin/env bash
# The compiler wrapper of the chaos build. Cargo runs it only for the crates of the workspace. See src/chaos.rs.
# It needs Bash, because dash removes variables with a hyphen in their name, such as CARGO_BIN_EXE_rowen-slurm.
exec "$@" --cfg rowen_chaos

#!/bin/sh
# The compiler wrapper of the chaos build. Cargo runs it only for the crates of the workspace. See src/chaos.rs.
exec "$@" --cfg rowen_chaos

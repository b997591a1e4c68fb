//! The `rowen` binary, which contains the control plane, the node agent and the command-line client.
//!
//! The subcommands are in `rowen-commands`, so that they can be optimized for size and compiled in parallel with the
//! crates that they depend on.

use std::process::ExitCode;

/// With glibc's allocator a replica under load would spend a sixth of its time there, much of it on memory that one
/// thread takes and another frees.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    rowen::main()
}

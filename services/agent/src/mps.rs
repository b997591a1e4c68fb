//! Keeps processes away from a node's MPS daemon. CUDA connects to any daemon that it can reach, and the daemon makes one
//! user wait for all processes of another, even on other GPUs.

/// The variable with the directory of the daemon's sockets.
pub(crate) const MPS_DIRECTORY: &str = "CUDA_MPS_PIPE_DIRECTORY";
/// A directory without a daemon, for probes and health checks.
pub(crate) const NO_MPS: &str = "/nonexistent";

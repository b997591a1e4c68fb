//! Results of commands that describe the local machine.

use std::collections::BTreeMap;
use std::path::PathBuf;

use schemars::JsonSchema;
use serde::Serialize;

/// The version of a Rowen binary.
#[derive(Debug, Serialize, JsonSchema)]
pub struct VersionView {
    /// The Rowen version.
    pub version: &'static str,
    /// The name of the protobuf package.
    pub api: &'static str,
    /// The operating system that the binary was built for.
    pub os: &'static str,
    /// The CPU architecture that the binary was built for.
    pub arch: &'static str,
}

impl VersionView {
    /// Describes the running binary.
    pub fn current() -> VersionView {
        VersionView {
            version: env!("CARGO_PKG_VERSION"),
            api: "rowen.v1",
            os: std::env::consts::OS,
            arch: std::env::consts::ARCH,
        }
    }
}

/// The result of writing a diagnostic bundle.
#[derive(Debug, Serialize, JsonSchema)]
pub struct BundleView {
    /// The path of the bundle.
    pub file: String,
}

/// The contents of the ready file of `rowen dev`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DevReadyView {
    /// The `host:port` of the cluster.
    pub addr: String,
    /// The process ID of each node's agent.
    pub agent_pids: BTreeMap<String, u32>,
    /// The data directory.
    pub data: PathBuf,
    /// The base URL of the gateway, without `/v1`.
    pub gateway: String,
    /// The process ID of the gateway.
    pub gateway_pid: Option<u32>,
    /// The process ID of `rowen dev`.
    pub pid: u32,
    /// The process ID of the replica.
    pub server_pid: Option<u32>,
    /// Whether the GPUs are simulated.
    pub simulated: bool,
}

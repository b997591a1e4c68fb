//! The `resources` section shared by job and filler files: the requirements of one worker or instance.

use rowen_api::v1::Resources;
use schemars::JsonSchema;
use serde::Deserialize;

use super::values::Mib;

/// What a worker of a job, or an instance of a filler, needs on its node.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Resources")]
pub(crate) struct ResourcesFile {
    /// Whole GPUs of one node. Left out: 1, or none beside gpu_milli. A job may have 0.
    #[schemars(range(max = 64))]
    pub(super) gpus: Option<u32>,
    /// A share of one GPU in thousandths, in the place of gpus: 250 is a quarter.
    #[schemars(range(min = 1, max = 999))]
    pub(super) gpu_milli: Option<u32>,
    /// Only nodes with this GPU model, as `rowen node list` names it. Left out: any.
    pub(super) gpu_model: Option<String>,
    /// CPU cores. 0: no claim.
    #[schemars(range(max = 65536))]
    pub(super) cpus: u32,
    /// Main memory, `64GiB`; a plain number is MiB. Left out: no claim.
    pub(super) memory: Option<Mib>,
}

impl ResourcesFile {
    pub(super) fn message(&self) -> Resources {
        Resources {
            gpus: self.gpus.unwrap_or(if self.gpu_milli.is_some() { 0 } else { 1 }),
            gpu_milli: self.gpu_milli.unwrap_or(0),
            gpu_model: self.gpu_model.clone().unwrap_or_default(),
            cpus: self.cpus,
            memory_mib: self.memory.map_or(0, |memory| memory.0),
        }
    }
}

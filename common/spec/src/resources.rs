//! The `resources` section shared by job and filler files: the requirements of one worker or instance.

use rowen_api::v1::Resources;
use schemars::JsonSchema;
use serde::Deserialize;

use super::values::Mib;

/// The resources that one worker or filler instance needs on its node.
#[derive(Debug, Default, PartialEq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Resources")]
pub(crate) struct ResourcesFile {
    /// Number of whole GPUs on one node. A job may request 0. Default: 1, or 0 if `gpu_milli` is set.
    #[schemars(range(max = 64))]
    pub(super) gpus: Option<u32>,
    /// Fraction of one GPU in thousandths, instead of `gpus`. For example, 250 is a quarter.
    #[schemars(range(min = 1, max = 999))]
    pub(super) gpu_milli: Option<u32>,
    /// Required GPU model, as shown by `rowen node list`. Default: any model.
    pub(super) gpu_model: Option<String>,
    /// Number of CPU cores to reserve. Default: 0, which reserves none.
    #[schemars(range(max = 65536))]
    pub(super) cpus: u32,
    /// Main memory to reserve, for example `64GiB`. A number without a unit is in MiB. Default: none.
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

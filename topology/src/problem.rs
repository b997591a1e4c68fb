//! The validation errors for a fabric record, as structured data, and their messages.

use serde::{Deserialize, Serialize};

/// What is wrong with a field of a fabric.
///
/// The replicated state stores these values, and the audit log records the names of the variants and their fields. Add
/// variants at the end, and do not rename them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the message of each variant describes it")]
pub enum FabricProblem {
    TooManyItems { count: usize, limit: usize },
    NoNodes,
    InvalidRail { rail: u8 },
    TooManyModels { limit: usize },
    NoGpuModel,
    GpuCount { count: u16, limit: u16 },
    CpuCount { count: u32, limit: u32 },
    MemorySize { mib: u64, limit: u64 },
    TooManyPairs { count: usize, limit: usize },
    BuiltInFailureDomain { kind: String },
    TooManyLinks { count: usize, limit: usize },
    UnknownSwitch { kind: String, name: String, list: String },
    Duplicate { kind: String, name: String },
    EmptyName,
    InvalidCharacter { character: char, name: String },
    TooLong { bytes: usize, limit: usize },
    ControlCharacter { character: char },
}

impl FabricProblem {
    /// What is wrong, and how to fix it.
    pub fn describe(&self) -> (String, String) {
        match self {
            Self::TooManyItems { count, limit } => {
                pair(format!("too many entries ({count})"), format!("the limit is {limit}"))
            }
            Self::NoNodes => pair("the fabric has no nodes", "add at least one node"),
            Self::InvalidRail { rail } => {
                pair(format!("rail {rail} is out of range"), "use 0 to 63")
            }
            Self::TooManyModels { limit } => pair(
                format!("more than {limit} GPU models"),
                "use the same spelling for identical models",
            ),
            Self::NoGpuModel => {
                pair("the GPU model is missing", "specify a model, for example H100")
            }
            Self::GpuCount { count, limit } => pair(
                format!("{count} GPUs per node is out of range"),
                format!("use 1 to {limit}, or omit `gpu`"),
            ),
            Self::CpuCount { count, limit } => {
                pair(format!("{count} CPUs per node is out of range"), format!("use 1 to {limit}"))
            }
            Self::MemorySize { mib, limit } => {
                pair(format!("{mib} MiB of memory is out of range"), format!("use 1 to {limit}"))
            }
            Self::TooManyPairs { count, limit } => {
                pair(format!("too many entries ({count})"), format!("keep at most {limit}"))
            }
            Self::BuiltInFailureDomain { kind } => pair(
                format!("{kind} is a built-in failure domain"),
                format!("set the node's {kind} field instead"),
            ),
            Self::TooManyLinks { count, limit } => {
                pair(format!("too many entries ({count})"), format!("keep at most {limit}"))
            }
            Self::UnknownSwitch { kind, name, list } => pair(
                format!("unknown {kind} {name:?}"),
                format!("add it to {list} or correct the name"),
            ),
            Self::Duplicate { kind, name } => {
                pair(format!("duplicate {kind} {name:?}"), "remove the duplicate")
            }
            Self::EmptyName => pair("the name is empty", "specify a name"),
            Self::InvalidCharacter { character, name } => pair(
                format!("invalid character {character:?} in the name {name:?}"),
                "use letters, digits and - _ . / : @",
            ),
            Self::TooLong { bytes, limit } => {
                pair(format!("too long ({bytes} bytes)"), format!("use at most {limit} bytes"))
            }
            Self::ControlCharacter { character } => {
                pair(format!("contains the control character {character:?}"), "remove it")
            }
        }
    }
}

fn pair(problem: impl Into<String>, fix: impl Into<String>) -> (String, String) {
    (problem.into(), fix.into())
}

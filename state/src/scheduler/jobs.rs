//! Jobs: their stored form, constraints, dependencies and retries.

pub(crate) mod array;
pub(crate) mod blobs;
pub(crate) mod blocked;
pub(crate) mod changes;
pub(crate) mod commands;
pub(crate) mod conditions;
pub(crate) mod deadlines;
pub(crate) mod dependency;
pub(crate) mod files;
pub(crate) mod history_index;
pub(crate) mod idle;
pub(crate) mod inputs;
pub(crate) mod interruptions;
pub(crate) mod job;
pub(crate) mod job_control;
pub(crate) mod mail;
pub(crate) mod owner;
pub(crate) mod progress;
pub(crate) mod recovery;
pub(crate) mod rerun;
pub(crate) mod retry;
pub(crate) mod shape;
pub(crate) mod spec;
pub(crate) mod tolerance;
pub(crate) mod usage;

pub use self::array::TaskOf;
pub use self::blobs::{SharedText, Text, TextId};
pub use self::history_index::HistoryIndex;
pub use self::idle::{IdleReport, IdleRules, IdleWarning};
pub use self::inputs::Inputs;
pub use self::interruptions::{
    MAX_INTERRUPTIONS, PROVISIONAL_VALUE_MICROS, RESUME_MS, provisional_jobs,
};
pub use self::job::{AttemptNodes, Hold, Job, JobEvent, JobState};
pub use self::job_control::{
    Control, MAX_COMMENT_BYTES, MAX_PARENTS, Signals, Warning, nice_penalty,
};
pub use self::mail::{MAIL_ONLY, MAIL_USER, Mail, MailEvent, MailTypes, is_recipient_list};
pub use self::progress::{Hang, HangStage, ProgressDeadline};
pub use self::recovery::{Keep, Recovery};
pub use self::rerun::Rerun;
pub use self::retry::{Blame, Retry};
pub use self::shape::{Group, LabelRule, LabelTest, NodeFilter, Packing, Shape, Spread, Within};
pub use self::spec::{FillerSpec, JobSpec, Probe, Resources, RunOptions};
pub use self::usage::{GpuTime, Usage};

//! Fillers: their stored form, serving settings, rolling updates and event history.

pub(crate) mod changes;
pub(crate) mod commands;
pub(crate) mod filler;
pub(crate) mod guarantees;
pub(crate) mod history;
pub(crate) mod instances;
pub(crate) mod moves;
pub(crate) mod probes;
pub(crate) mod retirement;
pub(crate) mod revisions;
pub(crate) mod rollout;
pub(crate) mod serve;
pub(crate) mod serving;
pub(crate) mod warm;
pub(crate) mod workers;

pub use self::filler::{Failure, Filler, FillerEdit, FillerState, Former};
pub use self::history::{FillerEvent, Happened};
pub use self::moves::MoveCause;
pub use self::probes::CACHED_FILES;
pub use self::rollout::{Backoff, Headcount, Revision, Rollout, Stage, Watch, Worked};
pub use self::serve::{Autoscale, Autoscaled, Engine, Serve};
pub use self::serving::{CachedFile, Patience, Serving};
pub use self::workers::InstanceGang;

//! A cluster in virtual time, and the `rowen sim` simulations that run on it.
//!
//! The production core (`rowen_server::Core`) makes the decisions, and the agents are simulated ([`World`]). Time
//! advances from event to event, so the same input produces a byte-identical report. This module also contains models
//! of other schedulers for comparison, and parsers for traces of real clusters.

mod back_test;
mod buyer;
mod cadence;
mod curve;
mod draws;
mod drive;
pub mod engine;
mod frag;
mod goodput;
mod guarantees;
mod guests;
mod harvest;
mod jobs;
mod openb;
mod page;
mod peers;
mod progress;
mod queueing;
pub(crate) mod read;
mod sacct;
mod spans;
mod table;
mod trace;
mod verbs;
mod world;

pub use back_test::{BackTestError, Change, QueueChange, run_back_test};
pub use frag::{FragPolicy, run_frag};
pub use goodput::faults::{Faults, FaultsError, NodeChange, read_faults};
pub use guarantees::{VirtualCluster, run_guarantees};
pub use harvest::{
    Demand, DemandError, Kind, Requests, RequestsError, Story, is_demand, read_demand,
    read_requests, run_harvest, run_story,
};
pub use jobs::{Options, OptionsError, filler, plain, run_jobs, uniform_fabric};
pub use openb::{Machine, Openb, OpenbError, Single, read_openb};
pub use queueing::{
    Peer, Policy, Published, PublishedError, Stage, UnknownPolicy, compare, read_published,
};
pub use sacct::SacctArgs;
pub use spans::run_spans;
pub use table::TableError;
pub use trace::{
    Accounting, AccountingError, Run, Skipped, TraceError, TraceJob, Unit, read_accounting,
    read_jobs,
};
pub use verbs::{Readers, Verb, run};
pub use world::{Pace, START_MS, World};

/// Is told how many more parts of a run are done, by any thread.
pub type Progress<'a> = &'a (dyn Fn(u64) + Sync);

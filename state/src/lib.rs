//! The replicated state machine: the complete state of a cluster, and the only code that changes it.
//!
//! This crate defines the commands, [`Cluster::apply`], the ledger, [`Cluster::verify`] and snapshots. It never reads a
//! clock, generates a random number, uses floating point or iterates in hash order, so the same log always produces the
//! same state hash on every replica.
//!
//! `planted(Bug::…)` enables a bug that the chaos tests inject deliberately. In a normal build, it is the constant
//! `false`.

mod access;
mod after_restore;
mod allocation;
mod apply;
mod archive;
mod array;
mod audit;
mod binding;
mod breach;
mod cell;
mod cluster;
pub mod codec;
mod command;
mod control;
mod counts;
mod cpu_room;
mod dependency;
mod derived;
mod explained;
mod feature;
mod filler;
mod filler_story;
mod forecast;
#[doc(hidden)]
pub mod fuzz;
mod gpu_hours;
mod guarantee;
mod health;
mod holds;
mod id;
mod inputs;
mod job;
mod launch;
mod ledger;
mod legacy;
mod market;
mod meta;
mod mix;
mod node;
mod node_capacity;
mod node_pools;
mod old_words;
mod pages;
mod plan;
mod plan_rejection;
mod principal;
mod problem;
mod queue;
mod refusal;
mod replica;
mod requests;
mod reservation;
mod retry;
mod rollout;
mod rules;
#[cfg(test)]
mod schema;
mod secret;
mod serving;
mod shape;
mod since;
mod snapshot;
mod spec;
mod stored;
mod table;
mod tenant;
mod texts;
mod timing;
mod usage;
mod user;
mod verify;
mod why;
mod windows;
mod words;

pub use access::{Access, Role, SecretHash, Token};
pub use allocation::{Allocation, Failing, Owner, Service, Stop, StopReason, Task, TaskPhase};
pub use apply::CACHED_FILES;
pub use apply::Rerun;
pub use array::{Array, ArraySpec, TaskCounts, TaskOf};
pub use audit::{AuditError, AuditHead, AuditLine, check_audit};
pub use binding::Binding;
pub use breach::{Barred, Missing};
pub use cell::{Cell, GuaranteedShape};
pub use cluster::{Cluster, gpu_ms, record_digest};
pub use command::{
    Command, Effect, Entry, InstanceReport, NodeReport, Outcome, Record, Replan, Reply, RequestId,
    TaskReport, Witnessed,
};
pub use control::{
    Control, HeldBy, JobChange, MAX_PARENTS, NewLimit, Settings, Signal, Signals, Warning,
};
pub use counts::{Columns, Count};
pub use cpu_room::CpuRoom;
pub use dependency::{Condition, Dependency, Parent, ParentEnd};
pub use explained::{Change, Constraint, Summary};
pub use feature::Feature;
pub use filler::{Failure, Filler, FillerEdit, FillerState, Former};
pub use filler_story::{FillerEvent, Happened};
pub use forecast::Forecast;
pub use gpu_hours::HOUR_MS;
pub(crate) use gpu_hours::Load;
pub use guarantee::GivenBack;
pub use health::{Health, Part, PartReport, Seer, WHOLE_MILLI};
pub use id::{
    AllocationId, BuyerId, Epoch, FillerId, GpuMask, JobId, LeaseId, NodeId, QueueId, ReplicaId,
    ReservationId,
};
pub use inputs::Inputs;
pub use job::{AttemptNodes, Hold, Job, JobEvent, JobState};
pub use launch::LaunchFailure;
pub use ledger::{Class, Meter, UsageKey};
pub use market::{
    Adjustment, Billed, BillingRecord, Buyer, BuyerSpec, Discount, Fact, Invoice, InvoiceRow,
    JobTime, LEASED_QUEUE, Labels, Lease, LeaseKind, LeasePhase, Ledger, Market, MarketRules,
    Order, Payment, Price, Promise, QUOTE_MS, SaleRules, Ssh, SshEnd, Step, Tariff, Tenure,
    TenureStage, Trade, Wish, micros,
};
pub use meta::{Ends, Meta};
pub use mix::Mix;
pub use node::{Duty, GpuSlot, Liveness, Node, Share};
pub use node_capacity::{Beside, End, Evictable, Host, Room, Rooms};
pub use plan::{Decision, Place, Plan};
pub use plan_rejection::{Misfit, Rejected};
pub use principal::{Principal, Standing, user_of};
pub use problem::Problem;
pub use queue::{HALF_LIFE_MS, JobOrder, ModelGpus, Queue, QueueSpec, Quota, of_model};
pub use refusal::{Absent, Code, Counted, NoSale, Refusal};
pub use replica::Replica;
pub use reservation::{Phase, Reservation, ReservationSpec};
pub use retry::{Blame, Retry};
pub use rollout::{Backoff, Headcount, Revision, Rollout, Stage, Worked};
pub use rules::{FieldError, Unit, Wrong};
pub use secret::{SECRET_BYTES, Secret, SecretId, SecretRefs, check_secret_name};
pub use serving::{CachedFile, Patience, Serving};
pub use shape::{Group, LabelRule, LabelTest, NodeFilter, Packing, Shape, Spread};
pub use since::Since;
pub use snapshot::SnapshotError;
pub use spec::{FillerSpec, JobSpec, Probe, Resources, RunOptions, usual_settle_ms};
pub use table::Table;
pub use tenant::{Tenant, speaks_for};
pub use texts::{SharedText, Text, TextId};
pub use timing::{InForce, MAX_NODE_LEASE_MS, Timing};
pub use usage::Usage;
pub use user::{User, UserKind};
pub use verify::{Check, Violation};
pub use why::{
    Asker, Choice, DomainOf, Lack, Loss, Moment, Note, Out, PlannedStart, Start, Taken, Wait, Why,
};
pub use windows::Windows;
pub use words::{Asks, Field, Reader, Told, Words, level_word};

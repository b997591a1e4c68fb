//! The replicated state machine: the complete state of a cluster, and the only code that changes it.
//!
//! This crate defines the commands, [`Cluster::apply`], the ledger, [`Cluster::verify`] and snapshots. It never reads a
//! clock, generates a random number, uses floating point or iterates in hash order, so the same log always produces the
//! same state hash on every replica.
//!
//! `planted(Bug::…)` enables a bug that the chaos tests inject deliberately. In a normal build, it is the constant
//! `false`.

mod accounting;
mod after_restore;
mod apply;
mod audit;
mod batches;
mod care;
mod cluster;
pub mod codec;
mod command;
mod defaults;
mod fillers;
mod format;
#[doc(hidden)]
pub mod fuzz;
mod goodput;
mod guests;
mod hash;
mod hosting;
mod id;
mod identity;
mod index;
mod jobs;
mod limits;
mod market;
mod meta;
mod nodes;
mod partitions;
mod plan;
mod pods;
mod power;
mod queues;
mod reasons;
mod replica;
mod requests;
mod roles;
mod rules;
mod sites;
mod sources;
mod steps;
mod teams;
mod timing;
mod verify;

pub use accounting::forecast::Forecast;
pub use accounting::gpu_hours::HOUR_MS;
pub(crate) use accounting::gpu_hours::Load;
pub use accounting::ledger::{Class, Meter, UsageKey};
pub use accounting::tenant::{Tenant, speaks_for};
pub use after_restore::wait::{RestoreCommand, RestoreWait};
pub use apply::CACHED_FILES;
pub use apply::Rerun;
pub use apply::SourceReport;
pub use audit::{AuditError, AuditHead, AuditLine, ReadableAction, check_audit};
pub use batches::{
    Batch, BatchCommand, BatchCommit, BatchFile, BatchForecast, BatchInput, BatchStop, Batches,
    NewBatch, Spare,
};
pub use care::{
    Care, CheckFormat, CheckReport, CheckRun, CheckStatus, Finding, HealthCheck, NodeCare,
    NodeEvent, NodeEventKind, NodeHistory, NodeLimit, OnFailure, Policy, Repair, RepairPolicy,
    RepairStage, Risk, Trigger,
};
pub use cluster::{Cluster, gpu_ms};
pub use command::{
    Command, Effect, Entry, InstanceReport, NodeReport, Outcome, Record, Replan, Reply, RequestId,
    Submission, TaskReport, Witnessed,
};
pub use defaults::ClusterDefaults;
pub use fillers::filler::{Failure, Filler, FillerEdit, FillerState, Former};
pub use fillers::history::{FillerEvent, Happened};
pub use fillers::moves::MoveCause;
pub use fillers::rollout::{Backoff, Headcount, Revision, Rollout, Stage, Watch, Worked};
pub use fillers::serve::{Autoscale, Autoscaled, Engine, Serve};
pub use fillers::serving::{CachedFile, Patience, Serving};
pub use fillers::workers::InstanceGang;
pub use format::feature::Feature;
pub use format::since::Since;
pub use format::snapshot::SnapshotError;
pub use goodput::ledger::GoodputRow;
pub use goodput::sums::{Culprit, Goodput, Interruption, JobGoodput, RoomFor, SalesCost, Setback};
pub use guests::{Guest, GuestTotals, VisitReport, VisitStage};
pub use hash::record_digest;
pub use hosting::{
    ApiKey, Autoscaler, Budget, BudgetPeriod, Demand, Hosting, KeyChange, KeyDay, KeyState,
    REPORT_LINES, Scaling, TokenReport, TokenUse,
};
pub use id::{
    AllocationId, BuyerId, Epoch, FillerId, GpuMask, JobId, KeyId, LeaseId, NodeId, QueueId,
    ReplicaId, ReservationId,
};
pub use identity::access::{Access, Role, SecretHash, Token};
pub use identity::accounts::{AccountClaim, AccountCommand, Accounts};
pub use identity::binding::Binding;
pub use identity::join::{Admits, Enrollment, JoinToken, Joining, RejoinObstacle};
pub use identity::log_sharing::{LogSharing, ShareLogs};
pub use identity::principal::{Principal, Standing, user_of};
pub use identity::secret::{SECRET_BYTES, Secret, SecretId, SecretRefs, check_secret_name};
pub use identity::user::counted_user;
pub use identity::user::{User, UserKind};
pub use index::counts::{Columns, Count};
pub use index::cpu_room::CpuRoom;
pub use index::mix::Mix;
pub use index::node_capacity::{Beside, End, Evictable, Host, Room, Rooms};
pub use index::table::Table;
pub use jobs::array::{Array, ArraySpec, TaskCounts, TaskOf};
pub use jobs::blobs::{SharedText, Text, TextId};
pub use jobs::dependency::{Condition, Dependency, Parent, ParentEnd};
pub use jobs::idle::{IdleReport, IdleWarning};
pub use jobs::inputs::Inputs;
pub use jobs::interruptions::{
    MAX_INTERRUPTIONS, PROVISIONAL_VALUE_MICROS, RESUME_MS, provisional_jobs,
};
pub use jobs::job::{AttemptNodes, Hold, Job, JobEvent, JobState};
pub use jobs::job_control::{
    Control, HeldBy, JobChange, MAX_COMMENT_BYTES, MAX_PARENTS, NewDependencies, NewLimit,
    ReplicaRange, Settings, Signal, Signals, Warning, nice_penalty,
};
pub use jobs::mail::{MAIL_ONLY, MAIL_USER, Mail, MailEvent, MailTypes, is_recipient_list};
pub use jobs::progress::{Hang, HangStage, ProgressDeadline};
pub use jobs::recovery::{Keep, Recovery};
pub use jobs::retry::{Blame, Retry};
pub use jobs::shape::{Group, LabelRule, LabelTest, NodeFilter, Packing, Shape, Spread, Within};
pub use jobs::spec::{FillerSpec, JobSpec, Probe, Resources, RunOptions};
pub use jobs::usage::Usage;
pub use limits::allowance::{Allowance, BudgetUse, Excess, Need};
pub use limits::checks::check_submission;
pub use limits::index::LimitScope;
pub use limits::settings::{
    Limit, LimitKind, LimitPeriod, LimitSet, MAX_LIMITED_USERS, QueueLimits,
};
pub use market::{
    AccountEvent, Adjustment, Billed, BillingRecord, Buyer, BuyerChange, BuyerSpec, BuyerStatus,
    Charges, Discount, Fact, Invoice, InvoiceRow, JobTime, LEASED_QUEUE, Labels, Lease, LeaseKind,
    LeasePhase, Ledger, Market, MarketRules, MissingRecords, Order, Payment, Price, Promise,
    QUOTE_MS, RateLimits, ReadSegment, Remittance, SEGMENT_RECORDS, SaleRules, Segment,
    SegmentFile, Spending, Ssh, SshEnd, Step, Tariff, Tenure, TenureStage, Throughput,
    ThroughputCharge, TokenCharge, TokenCounts, TokenLimits, TokenPrice, TokenRates, TokenSum,
    TokenType, Trade, Wish, micros, tier_name,
};
pub use market::{FormerSecret, LeaseSecrets};
pub use meta::{Ends, FailureCounts, Meta};
pub use nodes::allocation::{
    Allocation, Failing, Owner, Retirement, Service, Stop, StopReason, Task, TaskPhase,
};
pub use nodes::changes::NodeChange;
pub use nodes::health::{Health, Part, PartReport, Seer, WHOLE_MILLI};
pub use nodes::launch::LaunchFailure;
pub use nodes::node::{Duty, GpuSlot, Liveness, Node, Share};
pub use nodes::sharing::{Sharer, Sharers};
pub use nodes::tasks::{TaskIter, Tasks};
pub use nodes::witnesses::{Vouching, Witness, WitnessChange, WitnessSet, Witnessing};
pub use partitions::{BUYER_KEYS, Membership, OWNER_KEY, PartitionCommand, Partitions, PortReport};
pub use plan::{Decision, Place, Plan, ReplicaDecision};
pub use pods::{
    AssignedPods, Pod, PodAssignment, PodClass, PodCommand, PodGroup, PodMarks, PodNode,
};
pub use power::{
    DomainDraw, LimitChange, Power, PowerBudget, PowerCommand, PowerCost, PowerDomain, PowerDraws,
    PowerLimit, PowerLoad, PowerRating, PowerShortage, ShedClass, Shedding,
};
pub use queues::cell::{Cell, GuaranteedShape};
pub use queues::guarantee::GivenBack;
pub use queues::policy::{Policies, QueuePolicy};
pub use queues::queue::{HALF_LIFE_MS, JobOrder, ModelGpus, Queue, QueueSpec, Quota, of_model};
pub use queues::reservation::{Phase, Reservation, ReservationSpec};
pub use queues::windows::Windows;
pub use reasons::breach::{Barred, Missing};
pub use reasons::causes::{EndCause, Obstacle, StopKind};
pub use reasons::explained::{Change, Constraint, Summary};
pub use reasons::messages::{Asks, Field, Meaning, MessagePart, Reader, Told, Words, level_word};
pub use reasons::plan_rejection::{Misfit, Rejected};
pub use reasons::problem::Problem;
pub use reasons::refusal::{Absent, Code, Counted, NoSale, Refusal};
pub use reasons::roles::{RoleProblem, RoleWhy};
pub use reasons::why::{
    Asker, Choice, DomainOf, Lack, Loss, Moment, Note, Out, PlannedStart, Start, Taken, Wait, Why,
};
pub use replica::Replica;
pub use roles::{
    DEFAULT_REPLICA_VALUE_MICROS,
    members::{ReplicaIndex, ReplicasPhase, RoleReplica, RoleReplicas},
    spec::{JobRole, MAX_MEMBERS, MAX_ROLES, Roles},
};
pub use rules::{FieldError, Unit, Wrong};
pub use sites::{SiteCounts, SiteRules, SiteTarget, SiteTargets};
pub use sources::{ResolvedSource, ResolvedSources, SourceVersion};
pub use steps::usage::{Extreme, ProcessUsage, StepUsage};
pub use steps::workers::{Worker, Workers};
pub use steps::{
    JobKind, JobStep, LIVE_STEPS, STEP_TASKS_PER_WORKER, StepCommand, StepId, StepPart, StepSpec,
};
pub use teams::{TeamChange, TeamCommand, TeamMember};
pub use timing::{InForce, MAX_NODE_LEASE_MS, Timing};
pub use verify::{Check, Violation};

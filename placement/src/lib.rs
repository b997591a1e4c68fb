//! The scheduler's planner. It computes a plan from an immutable view of the state, and the same view always produces
//! the same plan.
//!
//! A planning cycle considers every queued gang in scheduling order. For each gang, it runs the passes in [`cycle`],
//! starting with the least disruptive. Fillers (preemptible inference deployments) then use the remaining GPUs. The
//! planner never writes the state, reads a clock or generates a random number.
//!
//! The modules are layered. Each imports only the modules above it in this table:
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`ask`] | A gang's resource request |
//! | [`capacity`] | Cluster capacity, including a plan's tentative changes |
//! | [`grant`] | The resources granted to a gang |
//! | [`power`] | The watts that a plan takes and frees |
//! | [`fit`], [`reason`] | Where a gang fits, or why it does not |
//! | [`replicas`], [`cpu_rooms`] | The gangs of a job with roles, and the capacity for workers without GPUs |
//! | [`timeline`] | The times at which resources become free |
//! | [`book`], [`remaining`] | The usage of limits, guarantees and budgets, and the scheduling order |
//! | [`ledger`], [`lifted`], [`reuse`], [`trial`] | The inputs and outputs of a pass |
//! | [`passes`] | Placement strategies, one per pass |
//! | [`cycle`] | Running the passes in order, and the only place that records their results |
//! | [`recall`], [`market`] | Reclaiming spot leases, and finding capacity to lease |
//! | [`deadline`], [`planner`] | When to plan again, how much, and without which jobs after a [panic](panics) |
//! | [`basis`] | The input of a question, including the backfill reservations that it can reuse |
//! | [`answers`] | User queries, such as why a job is waiting or what a change would do |
//!
//! # Precedence between gangs
//!
//! docs/concepts/scheduling.md specifies the rules that users rely on. The passes implement them as follows:
//!
//! - A gang that fits in one of its queue's guaranteed shapes is placed there before any other gang is placed, and
//!   evicts other work if necessary ([`passes::cells`]). Next are the first gangs of each queue that a guarantee
//!   covers.
//! - Nodes in calendar reservations are set aside first. A gang starts on them only if its time limit expires before
//!   the reservation begins, unless the reservation is more than an hour away and can preempt the gang
//!   ([`passes::window`]).
//! - A gang that does not fit now does not block later gangs. However, the first waiting gangs of each queue receive a
//!   backfill reservation, called a *booking* in the code. Time limits determine the latest time at which the reserved
//!   GPUs become free, and a later gang may use them only if its own limit expires earlier ([`passes::backfill`]). If
//!   that time is unknown, GPUs are set aside for the queue's first gang as they become free, and only gangs with a
//!   time limit may use them in the meantime. Capacity under a queue's limits is reserved in the same way.
//! - A queue that runs short jobs first and lets them preempt longer jobs has no backfill reservations. Each of its
//!   gangs preempts the jobs in its way when it is next in order ([`passes::reclaim`]).
//! - GPUs that are already being released are counted before anything is evicted. A gang claims them in a pending
//!   placement, and waits no longer for them than it would for the evictions that they avoid ([`passes::coming`]).
//! - A failed gang backs off, and is then retried on other nodes first. Nodes on which several users' jobs have failed
//!   are used only if no other node fits.
//! - A large gang never uses a node on probation, and uses nodes with recent faults only if no other node fits.
//! - A gang that must wait longer for allocations that are already stopping *earmarks* their GPUs. Later gangs and
//!   fillers cannot use earmarked GPUs, so a short wait does not turn into a long one.
//! - A gang that lost a node precedes all waiting gangs, because its remaining GPUs are kept for it until this plan.
//! - A required replica that restarts alone precedes them too, and its resources are earmarked during its backoff.
//! - A gang that runs with fewer workers than it requested may restart with more, after all waiting gangs are
//!   considered.
//! - A job that saves a checkpoint on notice can start on booked GPUs after all other jobs are considered. Such an attempt
//!   is evictable like a filler, until the job's own turn finds that it delays no earlier job ([`passes::provisional`]).
//! - Only a few waiting tasks of an array have rows in the job table. A plan ends once it has placed all of them, so
//!   that the array's next tasks keep their position in the scheduling order.
//! - Leased nodes run only their buyer's jobs, which are planned as if on a separate cluster. A gang that does not fit
//!   reclaims spot leases before it preempts other gangs ([`recall`]).
//! - A gang that is billed by the GPU-hour has no backfill reservation, and any other gang may preempt it
//!   ([`passes::reclaim`]).
//! - Only such gangs, extra replicas and fillers wait for [`power`].
//! - Jobs without GPUs are placed after all gangs, and evict only fillers and extra replicas ([`passes::cpu`]). Their
//!   backfill reservations follow the same rules as those of gangs, but bind only other jobs without GPUs.
//! - Fillers are placed last, after gangs have received everything that they can use now, with or without evictions. A
//!   gang therefore never waits for a filler longer than the filler's grace period, unless the filler's minimum counts
//!   against a queue's guarantee.

mod answers;
mod ask;
mod basis;
mod book;
mod capacity;
mod cpu_rooms;
mod cycle;
mod deadline;
mod fit;
mod grant;
mod ledger;
mod lifted;
mod market;
mod panics;
mod passes;
mod plan;
mod planner;
mod power;
mod reason;
mod recall;
mod remaining;
mod replicas;
mod reuse;
mod timeline;
mod trial;
mod waiting;

pub use answers::{
    dry_run::{DryRun, dry_run, never_fits},
    explain::{Explanation, LevelReason, explain},
    inventory::{Available, Offer, Surplus, inventory},
    leases::{LeaseChange, LeaseLoss},
    what_if::{Becomes, FillerChange, JobChange, WhatIf, what_if},
};
pub use basis::{Basis, NeededNodes};
pub use deadline::MAX_IDLE_MS;
pub use market::{
    offers::{NodeType, Offered, offers},
    quote::{Begin, Differs, Inquiry, Quote, Quoted, delays_a_run, quote},
};
pub use panics::{Panics, Subject};
pub use plan::{plan, plan_new, planned_starts};
pub use planner::Planner;
pub use rowen_state::scheduler::accounting::Forecast;
pub use waiting::{MAX_DECISIONS, Waiting};

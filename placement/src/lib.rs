//! Planning over an immutable view of the state: the same view always gives the same plan.
//!
//! A planning cycle tries every queued gang in the order of the queues. For each it runs the passes in [`cycle`], the least disruptive one
//! first, and then fillers get what is left. It reads the view and never writes the state, reads a clock or draws a random number.
//!
//! The modules stand in layers, and each imports only those above it in this list:
//!
//! | module | what it knows |
//! |---|---|
//! | [`ask`] | what a gang asks for |
//! | [`capacity`] | what there is, with the moves of a plan on top |
//! | [`grant`] | what a gang gets |
//! | [`timeline`] | when GPUs come free |
//! | [`fit`], [`reason`] | where a gang fits, and why it does not |
//! | [`queues`], [`remaining`] | whose turn it is |
//! | [`ledger`], [`lifted`], [`trial`] | what a pass gets and gives back |
//! | [`passes`] | one way each to find a place for a gang |
//! | [`cycle`] | the order of all that, and the one place that writes down what passes found |
//! | [`recall`], [`market`] | which spot leases a gang takes back, and what can be leased |
//! | [`answers`] | what people ask: why a job waits, what would happen if |
//!
//! # Which gang waits for which
//! docs/concepts/scheduling.md states the rules that users rely on. The passes implement them as follows:
//! - A gang that fits into a shape which its queue is guaranteed stands there, before any other gang is placed. Guests leave
//!   ([`passes::cells`]). Next come the first gangs of each queue that a guarantee covers.
//! - Nodes of reservations are booked first. A gang starts there only if its time limit ends before the reservation begins
//!   ([`passes::window`]).
//! - A gang that fits nowhere now does not stop later gangs. But the first ones of each queue are *booked*: time limits tell from when
//!   their GPUs are free at the latest, and later gangs get these only if their own limits end before ([`passes::backfill`]). Where limits do
//!   not tell, the first gang of a queue keeps what comes free, and only gangs with a limit may use it meanwhile. The limits of
//!   queues are reserved in the same way.
//! - Where a queue lets short jobs go first and evict longer ones, no start is planned for its gangs. Each takes what it needs when its turn
//!   comes ([`passes::reclaim`]).
//! - GPUs that come free anyway are counted before anything is evicted. A gang holds them, and waits for them no longer than for the
//!   evictions that they save ([`passes::coming`]).
//! - A gang that has failed pauses, and is then tried on other nodes first. Nodes on which jobs of several users failed get gangs last.
//! - A gang that has to wait longer for allocations which are ending already *earmarks* their GPUs. Neither later gangs nor fillers get them,
//!   so a short wait does not become a long one.
//! - A gang that lost a node comes before all that wait, because its other places are kept until this plan.
//! - A gang that runs with fewer workers than it asked for may get a larger attempt, after every gang that waits.
//! - An array has rows for few of its waiting tasks. A plan ends when it has placed all of these, so that the array's next tasks
//!   keep their turn.
//! - Leased nodes are closed to all but their buyer, whose jobs are planned as in a cluster of their own. A gang that finds no room takes spot
//!   leases back before it evicts other gangs ([`recall`]).
//! - Jobs without GPUs come after all gangs, and evict nothing ([`passes::cpu`]).
//! - Fillers come last. Anything that a gang could use now, with or without evictions, was given to it before. So no gang ever waits for a
//!   filler longer than that filler's notice, unless the filler's minimum stands on the guarantee of a queue.

mod answers;
mod ask;
mod capacity;
mod cycle;
mod fit;
mod grant;
mod ledger;
mod lifted;
mod market;
mod passes;
mod plan;
mod queues;
mod reason;
mod recall;
mod remaining;
mod timeline;
mod trial;
mod waiting;

pub use answers::{
    dry_run::{DryRun, dry_run},
    explain::{Explanation, LevelReason, explain},
    inventory::{Available, Offer, Surplus, inventory},
    leases::{LeaseChange, LeaseLoss},
    what_if::{Becomes, FillerChange, JobChange, WhatIf, what_if},
};
pub use market::{
    offers::{NodeType, Offered, offers},
    quote::{Begin, Differs, Inquiry, Quote, Quoted, delays_a_run, quote},
};
pub use plan::{plan, plan_new, planned_starts};
pub use rowen_state::Forecast;
pub use waiting::{MAX_DECISIONS, Waiting};

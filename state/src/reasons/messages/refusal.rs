//! The message for each rejected command.

use std::fmt;

use super::{Name, Told, Words, assert_outside_apply, problem};
use crate::{Absent, Counted, FieldError, JobId, NoSale, Refusal, Wrong, codec::CodecError};

impl Words<'_> {
    /// Why a command was rejected.
    pub fn refusal(&self, refusal: &Refusal) -> Told {
        let sentence = match refusal {
            Refusal::Field(FieldError { field, wrong: Wrong::Invalid(invalid) }) => {
                let (problem, fix) = problem::describe(invalid, Some(self));
                format!("{field}: {problem}; {fix}")
            }
            refusal => sentence(refusal, |job| match self.job(job) {
                Name { field: None, .. } => "such job".into(),
                name => name.to_string(),
            }),
        };
        Told::new(refusal.code(), [], sentence)
    }
}

/// The message for operators.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        assert_outside_apply();
        f.write_str(&sentence(self, |job| format!("job {job}")))
    }
}

/// `job` returns the name of a job as the reader knows it.
fn sentence(refusal: &Refusal, job: impl Fn(JobId) -> String) -> String {
    match refusal {
        Refusal::OldText { text, .. } => text.clone(),

        Refusal::Field(error) => error.to_string(),
        Refusal::Fabric(error) => error.to_string(),
        Refusal::Absent(what) => absent(what),
        Refusal::TokenExists(name) => {
            format!("there is a token {name} already; remove it first")
        }
        Refusal::UserBound(user) => format!("cannot sign in as {user}: the name belongs to another person; run `rowen login` again"),
        Refusal::SecretExists => {
            "the secret is another token's; make a new one".into()
        }
        Refusal::ReservationExists(name) => {
            format!("there is a reservation {name} already; cancel it first")
        }

        Refusal::TooMany { what, limit } => too_many(*what, *limit),
        Refusal::TenantHasMany { tenant, limit } => format!(
                "tenant {tenant} has {limit} jobs that wait or run, or fewer with long commands; cancel some"
            ),
        Refusal::ManyClients => "too many clients have asked within two minutes; reuse one client id, or ask again later"
                .into(),
        Refusal::Forgotten => "this request is too old to be answered again and was not carried out now; look at the state, then ask anew"
                .into(),

        Refusal::JobGone(id) => format!("there is no {}", job(*id)),
        Refusal::JobEnded(id) => format!("{} has ended", job(*id)),
        Refusal::JobWaits(id) => {
            format!("{} does not run: it waits already", job(*id))
        }
        Refusal::JobStarted(id) => {
            format!("{} has started; this is for jobs that wait", job(*id))
        }
        Refusal::HeldByOperator(id) => {
            format!("an operator holds {}; ask one to release it", job(*id))
        }
        Refusal::TaskEnded { array, index } => {
            format!("{}_{index} has ended already", job(*array))
        }
        Refusal::TimeReserved { job: id, more_s } => format!("nodes of {} are reserved after it; it can have {more_s}s more", job(*id)),
        Refusal::TimePromised(id) => format!("{} would run past the planned start of another job; ask an operator", job(*id)),
        Refusal::JobStops(id) => format!("{} is stopping already", job(*id)),
        Refusal::FillerLeaves(name) => format!("filler {name} is being removed; deploy it again when it is gone"),
        Refusal::NothingToTry(name) => format!("a canary needs a new file and ready instances of {name} to run beside; deploy without --canary"),
        Refusal::NoCanary(name) => {
            format!("filler {name} has no canary; deploy one with --canary")
        }
        Refusal::NoEarlierFile(name) => {
            format!("no earlier file of filler {name} has served; deploy one")
        }
        Refusal::QueueHasFiller { queue, filler } => format!("filler {filler} stands on queue {queue}; deploy it without the queue first"),

        Refusal::QueueHasQueue { queue, below } => format!("queue {below} is below {queue}; move or remove it first"),
        Refusal::QueueHasReservation { queue, reservation } => format!("reservation {reservation} is for queue {queue}; cancel it first"),
        Refusal::QueueHasJob { queue, job: id, tenant } => {
            let of = tenant.as_ref().map_or(String::new(), |tenant| format!(" of tenant {tenant}"));
            let job = job(*id);
            format!("{job}{of} is in queue {queue}; cancel it or wait until it has ended")
        }

        Refusal::NodeInUse(node) => format!("nodes: {node} has allocations and would be taken out or changed; drain it first"),
        Refusal::JobNotAlone(id) => format!("nvlink_domain: {} would not be alone in its own; wait for it", job(*id)),
        Refusal::OldReport(node) => {
            format!("{node} has said something newer since")
        }
        Refusal::OtherAgent(node) => format!(
                "an agent with another directory still has tasks on {node}; restart the agent with its original --dir, or stop those tasks and run `rowen node forget {node} --i-checked`"
            ),
        Refusal::NodeCameAgain(node) => format!("{node} has come again since"),
        Refusal::NodeHeard(node) => {
            format!("{node} is heard, so it is not off; drain it instead")
        }

        Refusal::AddressExists { replica, addr } => format!(
                "addr: replica {replica} has {addr}; take it out first: rowen cluster remove {replica}"
            ),
        Refusal::ReplicaIdUsed(id) => format!("replica id {id} was given before; no id is given twice"),
        Refusal::LastReplica => {
            "it is the last replica; its data would be gone".into()
        }
        Refusal::ReplicaNotAsked(id) => format!("replica {id} has joined meanwhile; ask it which version it reads"),
        Refusal::OldVersion { version, needs } => {
            let error = CodecError::Older { version: *version, needs: *needs };
            error.to_string()
        }
        Refusal::NotNextVersion { version, to } => format!("cluster version is {version}; {} is next, not {to}", version + 1),
        Refusal::NoSale(why) => no_sale(*why),
        Refusal::NoTiming => "the cluster has no timing yet; its leader sets the first as soon as every replica answers; \
             set it again after `rowen cluster status` shows one"
                .into(),
        Refusal::OtherTiming { since } => {
            format!("the timing set at index {since} is not in force")
        }
        Refusal::ClockJumps { by_s } => format!("the clock would jump by {by_s} s; set the replica's clock right"),
    }
}

fn no_sale(why: NoSale) -> String {
    let dollars = |cents: u64| format!("${}.{:02}", cents / 100, cents % 100);
    match why {
        NoSale::Kind(kind) => {
            format!("this buyer may not buy {} leases; ask the operator", kind.as_str())
        }
        NoSale::Expired => "the quote has expired; ask for a new one".into(),
        NoSale::Taken => "the nodes are not free for that time; ask for a new quote".into(),
        NoSale::SoldOut => "the operator sells no more GPUs at present".into(),
        NoSale::NoPrice => "the price book has no price for all of that time".into(),
        NoSale::OtherPrice => {
            "the price is not the one that was agreed to; ask for a new quote".into()
        }
        NoSale::Credit { left_micros, amount_micros } => {
            let (cost, left) =
                (dollars(amount_micros.div_ceil(10_000)), dollars(left_micros / 10_000));
            format!(
                "it costs {cost}, and {left} of the credit is left; buy less, or ask the operator"
            )
        }
        NoSale::AboveMax => "the price is above the maximum that was named".into(),
        NoSale::AllNotice => {
            "a spot lease must be longer than its notice; ask for more time".into()
        }
        NoSale::TooSoon { least_s } => {
            format!("the nodes cannot be handed over so soon; begin in {least_s} s or later")
        }
        NoSale::Guaranteed { left_gpus } => format!(
            "only {left_gpus} GPUs can be sold for that time, because the rest is guaranteed to the cluster's own \
             jobs; ask for fewer nodes or for a spot lease"
        ),
        NoSale::Forecast { left_gpus } => format!(
            "only {left_gpus} GPUs can be sold for that time, because the cluster's own jobs are expected to need the \
             rest; ask for fewer nodes, a shorter term or a spot lease"
        ),
        NoSale::Closed => {
            "the market is closed; an operator can open it with `rowen market open`".into()
        }
        NoSale::TermTooShort { least_ms } => {
            format!("the minimum term is {}; ask for more time", term(least_ms))
        }
        NoSale::TermTooLong { most_ms } => {
            format!("the maximum term is {}; ask for less time", term(most_ms))
        }
        NoSale::StartTooFar { most_ms } => {
            format!("a lease can start at most {} ahead; ask for an earlier start", term(most_ms))
        }
        NoSale::NeedsApproval { above_micros, amount_micros } => format!(
            "a lease of more than {} needs approval; ask the operator to run `rowen buyer set TENANT --approve {}`, \
             and then buy it again",
            dollars(above_micros / 10_000),
            amount_micros.div_ceil(1_000_000)
        ),
        NoSale::Voided => {
            "the operator has corrected the price since this quote; ask for a new quote".into()
        }
        NoSale::WindowsTooClose { gap_ms } => format!(
            "the nodes need {} between two windows to be wiped and prepared; raise --every, or ask for one long window",
            term(gap_ms)
        ),
        NoSale::CreditUsed => "the credit is used up; ask the operator".into(),
        NoSale::Ended => "the lease has ended, or its notice runs".into(),
    }
}

/// A duration in the largest unit that divides it, such as `90 days`.
fn term(ms: u64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute")];
    let (unit_ms, name) = units
        .into_iter()
        .find(|(unit_ms, _)| ms.is_multiple_of(*unit_ms))
        .unwrap_or((1_000, "second"));
    format!("{} {name}{}", ms / unit_ms, if ms == unit_ms { "" } else { "s" })
}

fn absent(what: &Absent) -> String {
    let name = match what {
        Absent::Node(id) => format!("node {id}"),
        Absent::NodeNamed(name) => format!("node {name}"),
        Absent::Gpu { node, gpu } => format!("GPU {gpu} in {node}"),
        Absent::Leaf(name) => format!("leaf {name}"),
        Absent::Link { of, to } => format!("link of {of} to {to}"),
        Absent::Filler(id) => format!("filler {id}"),
        Absent::Queue(name) => format!("queue {name}"),
        Absent::Reservation(name) => format!("reservation {name}"),
        Absent::Buyer(name) => format!("buyer {name}"),
        Absent::Lease(id) => format!("lease {id}"),
        Absent::Token(name) => format!("token {name}"),
        Absent::Secret(name) => format!("secret {name}"),
        Absent::Binding(user) => format!("user {user} who has signed in"),
        Absent::Replica(id) => format!("replica {id}"),
    };
    format!("there is no {name}")
}

fn too_many(what: Counted, limit: u64) -> String {
    let there_are = |things, verb| format!("there are {limit} {things} already; {verb} some");
    match what {
        Counted::Jobs => {
            format!("{limit} jobs wait or run already; cancel some or wait")
        }
        Counted::Fillers => there_are("fillers", "remove"),
        Counted::Queues => there_are("queues", "remove"),
        Counted::Reservations => there_are("reservations", "cancel"),
        Counted::Faults => format!("{limit} parts are faulty already; mend some, or take them out"),
        Counted::Tokens => there_are("tokens", "remove"),
        Counted::Secrets => there_are("secrets", "remove"),
        Counted::Bindings => {
            format!("the limit of {limit} users is reached; remove some with `rowen user release`")
        }
        Counted::Prices => format!("the price book has {limit} lines already"),
        Counted::Buyers => format!("there are {limit} buyers already"),
        Counted::Leases => {
            format!("there are {limit} leases already; wait until old ones are gone")
        }
        Counted::Revoked => format!("{limit} are revoked already"),
        Counted::Replicas => {
            format!("the cluster has {limit} replicas already; remove one first")
        }
    }
}

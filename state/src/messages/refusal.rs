//! The message for each rejected command.

use std::fmt;

use crate::{
    messages::{Name, Told, Words, problem},
    model::{
        FieldError, JobId, Wrong,
        codec::CodecError,
        guard::assert_outside_apply,
        reasons::{Absent, Counted, NoSale, Refusal},
    },
};

impl Words<'_> {
    /// Why a command was rejected.
    pub fn refusal(&self, refusal: &Refusal) -> Told {
        let sentence = match self.invalid_field(refusal) {
            Some((field, problem)) => format!("{field}: {problem}"),
            None => sentence(refusal, |job| match self.job(job) {
                Name { field: None, .. } => "such job".into(),
                name => name.to_string(),
            }),
        };
        Told::new(refusal.code(), [], sentence)
    }

    /// The field that a form should report for a rejected command, and the problem with its fix.
    pub fn invalid_field<'r>(&self, refusal: &'r Refusal) -> Option<(&'r str, String)> {
        match refusal {
            Refusal::Field(FieldError { field, wrong: Wrong::Invalid(invalid) }) => {
                let (problem, fix) = problem::describe(invalid, Some(self));
                Some((field, format!("{problem}; {fix}")))
            }
            Refusal::Field(FieldError { field, wrong }) => Some((field, wrong.to_string())),
            Refusal::ReferenceUsed { micros } => Some(("reference", reference_used(*micros))),
            _ => None,
        }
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
            format!("token {name} already exists; remove it first")
        }
        Refusal::WrongJoinToken => {
            "the join token is for another role or node; see `rowen join-token list`".into()
        }
        Refusal::NodeNameUsed(node) => format!(
            "the node name {node} belongs to another machine or was revoked; choose another --node, or delete `tls` \
             in the agent's --dir and use a token from `rowen join-token create --replace {node}`"
        ),
        Refusal::NodeOmitted(node) => format!(
            "the new fabric omits node {node}; add the node, or use `rowen fabric set --remove-nodes`"
        ),
        Refusal::NotAdministrator => {
            "only an administrator of the buyer can do this; `rowen member list` shows the administrators".into()
        }
        Refusal::KeyLimited(key) => format!(
            "an administrator has limited your key {key}, so you can neither lift that limit nor create keys; ask an \
             administrator to change it with `rowen key set`"
        ),
        Refusal::AliasChain(name) => format!(
            "{name} cannot be both an alias and the model of an alias; `rowen model list` shows the aliases"
        ),
        Refusal::MemberHasJobs(member) => format!(
            "the removed member {member} has unfinished jobs; choose another name, or run `rowen cancel --user {member}`"
        ),
        Refusal::LastAdministrator(member) => format!(
            "{member} is the buyer's only administrator; first run `rowen member set NAME --admin on` for a member \
             who has joined"
        ),
        Refusal::ReferenceUsed { micros } => format!("reference: {}", reference_used(*micros)),
        Refusal::RefundTooLarge { left_micros } => format!(
            "amount: only {} of that payment has not been refunded; refund less",
            dollars(left_micros / 10_000)
        ),
        Refusal::DailyCap { left_micros } => format!(
            "the payment exceeds this token's daily cap, of which {} is left until midnight UTC; try again then, or \
             ask an operator to record it",
            dollars(left_micros / 10_000)
        ),
        Refusal::UserBound(user) => format!(
            "cannot sign in as {user}: the name belongs to another person; run `rowen login` again"
        ),
        Refusal::KeyExists(name) => {
            format!("key {name} already exists; choose another name, or revoke that key first")
        }
        Refusal::KeyRevoked(name) => {
            format!("key {name} was revoked; create a new key with `rowen key create`")
        }
        Refusal::HasCanary(name) => format!(
            "filler {name} has a canary; run `rowen filler promote {name}` or `rowen filler rollback {name}` first"
        ),
        Refusal::JobInteractive(_) => "an interactive job cannot be requeued; start a new one with `rowen run`".into(),
        Refusal::StepNotRunning(step) => format!("step {step} is not running; `rowen job show` lists the job's steps"),
        Refusal::StepTooLarge { tasks, gpus, cpus } => {
            let cpus = if *cpus > 0 { format!(", CPUs: {cpus}") } else { String::new() };
            format!(
                "the step needs more than the job has on each node (GPUs: {gpus}{cpus}; step tasks: {tasks}); request fewer \
                 tasks, or less for each task"
            )
        }
        Refusal::SecretExists => {
            "another token already uses this secret; generate a new secret".into()
        }
        Refusal::ReservationExists(name) => {
            format!("reservation {name} already exists; cancel it first")
        }

        Refusal::TooMany { what, limit } => too_many(*what, *limit),
        Refusal::TenantHasMany { tenant, limit } => format!(
            "tenant {tenant} has reached its limit of {limit} queued and running jobs (a job with a long command \
                 counts as several); cancel some jobs"
        ),
        Refusal::ManyClients => {
            "too many clients have sent requests in the last two minutes; reuse one client ID, or try again later"
                .into()
        }
        Refusal::Forgotten => {
            "this request is too old to be retried safely and was not run again; check whether it \
            took effect before you send a new one"
                .into()
        }

        Refusal::JobGone(id) => format!("there is no {}", job(*id)),
        Refusal::JobEnded(id) => format!("{} has already ended", job(*id)),
        Refusal::JobWaits(id) => {
            format!("{} is not running: it is still queued", job(*id))
        }
        Refusal::JobStarted(id) => {
            format!("{} has already started; this change applies only to queued jobs", job(*id))
        }
        Refusal::HeldByOperator(id) => {
            format!("{} was put on hold by an operator; ask an operator to release it", job(*id))
        }
        Refusal::TaskEnded { array, index } => {
            format!("{}_{index} has already ended", job(*array))
        }
        Refusal::TimeReserved { job: id, more_s } => format!(
            "cannot extend {} that far: its nodes are reserved afterward; extend it by at most {more_s}s",
            job(*id)
        ),
        Refusal::TimePromised(id) => format!(
            "{} would run past the expected start time of another job; ask an operator to extend it",
            job(*id)
        ),
        Refusal::JobStops(id) => format!("{} is already stopping", job(*id)),
        Refusal::FillerLeaves(name) => format!(
            "filler {name} is being removed; deploy it again after its instances have stopped"
        ),
        Refusal::NothingToTry(name) => format!(
            "a canary requires a changed spec and ready instances of filler {name}; deploy without --canary"
        ),
        Refusal::NoCanary(name) => {
            format!("filler {name} has no canary; deploy one with --canary")
        }
        Refusal::NoEarlierFile(name) => {
            format!(
                "filler {name} has no earlier working revision to roll back to; deploy a spec instead"
            )
        }
        Refusal::QueueHasFiller { queue, filler } => format!(
            "filler {filler} uses queue {queue}; redeploy it without the queue first"
        ),

        Refusal::QueueHasQueue { queue, below } => format!(
            "queue {below} is a child of {queue}; move or remove it first"
        ),
        Refusal::QueueHasReservation { queue, reservation } => format!(
            "reservation {reservation} is for queue {queue}; cancel it first"
        ),
        Refusal::QueueHasJob { queue, job: id, tenant } => {
            let of = tenant.as_ref().map_or(String::new(), |tenant| format!(" of tenant {tenant}"));
            let job = job(*id);
            format!("{job}{of} is in queue {queue}; cancel it or wait for it to end")
        }

        Refusal::NodeInUse(node) => format!(
            "nodes: cannot remove or change {node} while it has allocations; run `rowen node drain {node}` first"
        ),
        Refusal::JobNotAlone(id) => format!(
            "nvlink_domain: {} would have to share its exclusive NVLink domain; wait for it to end",
            job(*id)
        ),
        Refusal::OldReport(node) => {
            format!("stale report: {node} has since sent a newer one")
        }
        Refusal::OtherAgent(node) => format!(
            "an agent with another directory still has tasks on {node}; restart the agent with its original \
                 --dir, or stop those tasks and run `rowen node forget {node} --i-checked`"
        ),
        Refusal::NodeCameAgain(node) => format!("{node} has reconnected in the meantime"),
        Refusal::NodeHeard(node) => {
            format!(
                "cannot forget node {node}: it is still sending heartbeats; use `rowen node drain {node}`"
            )
        }

        Refusal::AddressExists { replica, addr } => format!(
            "addr: replica {replica} already uses {addr}; remove it first with `rowen cluster remove {replica}`"
        ),
        Refusal::ReplicaIdUsed(id) => {
            format!("replica ID {id} has already been used, and IDs cannot be reused")
        }
        Refusal::LastReplica => {
            "cannot remove the last replica: the cluster's data would be lost".into()
        }
        Refusal::ReplicaNotAsked(id) => {
            format!("replica {id} joined during the version check; try again")
        }
        Refusal::OldVersion { version, needs } => {
            let error = CodecError::Older { version: *version, needs: *needs };
            error.to_string()
        }
        Refusal::NotNextVersion { version, to } => format!(
            "cannot upgrade from cluster version {version} to {to}: the next version is {}",
            version + 1
        ),
        Refusal::NoSale(why) => no_sale(*why),
        Refusal::NoTiming => {
            "the cluster's timing is not initialized yet, because the leader has not reached every \
            replica; try again when `rowen cluster status` shows the timing"
                .into()
        }
        Refusal::OtherTiming { since } => {
            format!("the timing set at log index {since} is no longer in effect")
        }
        Refusal::ClockJumps { by_s } => format!(
            "the cluster clock would jump by {by_s} s, but the limit is 7 days; if the system clocks are right, \
             advance it in steps with `rowen cluster set-clock --at-most 6d`"
        ),
    }
}

fn dollars(cents: u64) -> String {
    format!("${}.{:02}", cents / 100, cents % 100)
}

fn no_sale(why: NoSale) -> String {
    match why {
        NoSale::Kind(kind) => {
            format!(
                "this buyer is not allowed to buy {} leases; contact the operator",
                kind.as_str()
            )
        }
        NoSale::Expired => "the quote has expired; request a new quote".into(),
        NoSale::Taken => "the nodes are not available for that period; request a new quote".into(),
        NoSale::SoldOut => "no more GPUs are for sale at the moment".into(),
        NoSale::NoPrice => "no price is set for part or all of that period".into(),
        NoSale::OtherPrice => "the price differs from the quoted price; request a new quote".into(),
        NoSale::Credit { left_micros, amount_micros } => {
            let (cost, left) =
                (dollars(amount_micros.div_ceil(10_000)), dollars(left_micros / 10_000));
            format!(
                "insufficient credit: the purchase costs {cost}, and {left} is left; buy less, or ask the operator \
                 for more credit"
            )
        }
        NoSale::AboveMax => "the price is above the maximum that you specified".into(),
        NoSale::AllNotice => {
            "a spot lease must be longer than its grace period; request a longer term".into()
        }
        NoSale::TooSoon { least_s } => {
            format!(
                "the nodes cannot be provisioned that soon; start at least {least_s} s from now"
            )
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
            format!("the minimum term is {}; request a longer term", term(least_ms))
        }
        NoSale::TermTooLong { most_ms } => {
            format!("the maximum term is {}; request a shorter term", term(most_ms))
        }
        NoSale::StartTooFar { most_ms } => {
            format!("a lease can start at most {} ahead; request an earlier start", term(most_ms))
        }
        NoSale::NeedsApproval { above_micros, amount_micros } => format!(
            "a lease of more than {} needs approval; ask the operator to run `rowen buyer set TENANT --approve {}`, \
             and then buy it again",
            dollars(above_micros / 10_000),
            amount_micros.div_ceil(1_000_000)
        ),
        NoSale::PowerLimit { from_ms, until_ms } => format!(
            "a power limit from {}{} leaves too few watts for this spot lease; ask for fewer nodes, another time or an on-demand lease",
            crate::messages::why::time(from_ms),
            until_ms
                .map(|ms| format!(" until {}", crate::messages::why::time(ms)))
                .unwrap_or_default()
        ),
        NoSale::Voided => {
            "the operator has corrected the price since this quote; ask for a new quote".into()
        }
        NoSale::WindowsTooClose { gap_ms } => format!(
            "the nodes need {} between two windows to be wiped and prepared; raise --every, or ask for one long window",
            term(gap_ms)
        ),
        NoSale::BuyerSuspended => {
            "the buyer is suspended; an operator can run `rowen buyer resume`".into()
        }
        NoSale::BuyerClosed => {
            "the buyer's account is closed, which is permanent; create a buyer with another name"
                .into()
        }
        NoSale::CreditReserved { reserved_micros } => format!(
            "requests in progress have reserved {} of the buyer's credit, and the rest does not cover the price; try \
             again when they have ended, or add credit",
            dollars(reserved_micros.div_ceil(10_000))
        ),
        NoSale::CreditUsed => {
            "the buyer has no credit left; ask the operator for more credit".into()
        }
        NoSale::Ended => "the lease has ended or is in its grace period".into(),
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

fn reference_used(micros: i64) -> String {
    format!(
        "the buyer has a different {} of {} with this reference; check the amount, or use another reference",
        if micros < 0 { "refund" } else { "payment" },
        dollars(micros.unsigned_abs() / 10_000)
    )
}

fn absent(what: &Absent) -> String {
    let name = match what {
        Absent::Node(id) => format!("node {id}"),
        Absent::NodeNamed(name) => format!("node {name}"),
        Absent::Gpu { node, gpu } => format!("GPU {gpu} on {node}"),
        Absent::Leaf(name) => format!("leaf switch {name}"),
        Absent::Link { of, to } => format!("link from {of} to {to}"),
        Absent::Filler(id) => format!("filler {id}"),
        Absent::Queue(name) => format!("queue {name}"),
        Absent::Reservation(name) => format!("reservation {name}"),
        Absent::Buyer(name) => format!("buyer {name}"),
        Absent::Lease(id) => format!("lease {id}"),
        Absent::Key(id) => format!("key {id}"),
        Absent::Alias(name) => {
            format!("alias {name}; `rowen model list` shows the aliases")
        }
        Absent::PricedModel(name) => {
            format!("price for model {name}; check the name with `rowen model list`")
        }
        Absent::Member(name) => format!("member {name}; see `rowen member list`"),
        Absent::Payment(reference) => {
            format!("payment of this buyer with the reference {reference}")
        }
        Absent::Token(name) => format!("token {name}"),
        Absent::Secret(name) => format!("secret {name}"),
        Absent::Binding(user) => format!("user {user} who has signed in"),
        Absent::Replica(id) => format!("replica {id}"),
    };
    format!("there is no {name}")
}

fn too_many(what: Counted, limit: u64) -> String {
    let there_are = |things, verb| format!("the limit of {limit} {things} is reached; {verb} some");
    match what {
        Counted::Jobs => {
            format!(
                "the limit of {limit} queued and running jobs is reached; cancel some, or try again later"
            )
        }
        Counted::Fillers => there_are("fillers", "remove"),
        Counted::Queues => there_are("queues", "remove"),
        Counted::Reservations => there_are("reservations", "cancel"),
        Counted::Faults => format!(
            "the limit of {limit} faulty GPUs and links is reached; repair some, or remove them from the fabric"
        ),
        Counted::Tokens => there_are("tokens", "remove"),
        Counted::Aliases => there_are("aliases", "remove"),
        Counted::Keys => there_are("API keys", "revoke"),
        Counted::Steps => format!(
            "the job already has {limit} waiting and running steps; wait for some to finish"
        ),
        Counted::Secrets => there_are("secrets", "remove"),
        Counted::Bindings => {
            format!("the limit of {limit} users is reached; remove some with `rowen user release`")
        }
        Counted::Members => {
            format!(
                "the limit of {limit} members is reached; remove some with `rowen member remove`"
            )
        }
        Counted::Enrollments => format!("the limit of {limit} joined node names is reached"),
        Counted::Prices => format!("the limit of {limit} prices is reached"),
        Counted::Buyers => format!("the limit of {limit} buyers is reached"),
        Counted::Leases => {
            format!(
                "the limit of {limit} leases is reached; try again after ended leases have been removed"
            )
        }
        Counted::Revoked => format!("the limit of {limit} revoked identities is reached"),
        Counted::Replicas => {
            format!("the limit of {limit} replicas is reached; remove one first")
        }
    }
}

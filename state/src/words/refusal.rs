//! The code and the sentence for each refusal.

use std::fmt;

use super::{Name, Told, Words};
use crate::{Absent, Counted, JobId, NoSale, Refusal, codec::CodecError};

impl Words<'_> {
    /// Why a command was refused.
    pub fn refusal(&self, refusal: &Refusal) -> Told {
        let (code, sentence) = told(refusal, |job| match self.job(job) {
            Name { field: None, .. } => "such job".into(),
            name => name.to_string(),
        });
        Told::new(code, [], sentence)
    }
}

/// The sentence for operators.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&told(self, |job| format!("job {job}")).1)
    }
}

/// The code of a refusal, which never changes, and its sentence. `job` returns the name of a job as the reader knows it.
fn told(refusal: &Refusal, job: impl Fn(JobId) -> String) -> (&'static str, String) {
    match refusal {
        Refusal::OldText { text, .. } => ("said", text.clone()),

        Refusal::Field(error) => ("field", error.to_string()),
        Refusal::Fabric(error) => ("fabric", error.to_string()),
        Refusal::Absent(what) => absent(what),
        Refusal::TokenExists(name) => {
            ("token_exists", format!("there is a token {name} already; remove it first"))
        }
        Refusal::SecretExists => {
            ("secret_exists", "the secret is another token's; make a new one".into())
        }
        Refusal::ReservationExists(name) => {
            ("reservation_exists", format!("there is a reservation {name} already; cancel it first"))
        }

        Refusal::TooMany { what, limit } => too_many(*what, *limit),
        Refusal::TenantHasMany { tenant, limit } => (
            "tenant_has_many_jobs",
            format!(
                "tenant {tenant} has {limit} jobs that wait or run, or fewer with long commands; cancel some"
            ),
        ),
        Refusal::ManyClients => (
            "many_clients",
            "too many clients have asked within two minutes; reuse one client id, or ask again later"
                .into(),
        ),
        Refusal::Forgotten => (
            "forgotten",
            "this request is too old to be answered again and was not carried out now; look at the state, then ask anew"
                .into(),
        ),

        Refusal::JobGone(id) => ("no_such_job", format!("there is no {}", job(*id))),
        Refusal::JobEnded(id) => ("job_ended", format!("{} has ended", job(*id))),
        Refusal::JobWaits(id) => {
            ("job_waits", format!("{} does not run: it waits already", job(*id)))
        }
        Refusal::JobStarted(id) => {
            ("job_started", format!("{} has started; this is for jobs that wait", job(*id)))
        }
        Refusal::HeldByOperator(id) => {
            ("held_by_operator", format!("an operator holds {}; ask one to release it", job(*id)))
        }
        Refusal::TaskEnded { array, index } => {
            ("job_ended", format!("{}_{index} has ended already", job(*array)))
        }
        Refusal::TimeReserved { job: id, more_s } => (
            "time_reserved",
            format!("nodes of {} are reserved after it; it can have {more_s}s more", job(*id)),
        ),
        Refusal::TimePromised(id) => (
            "time_promised",
            format!("{} would run past the planned start of another job; ask an operator", job(*id)),
        ),
        Refusal::JobStops(id) => ("job_stops", format!("{} is stopping already", job(*id))),
        Refusal::FillerLeaves(name) => (
            "filler_leaves",
            format!("filler {name} is being removed; deploy it again when it is gone"),
        ),
        Refusal::NothingToTry(name) => (
            "nothing_to_try",
            format!("a canary needs a new file and ready instances of {name} to run beside; deploy without --canary"),
        ),
        Refusal::NoCanary(name) => {
            ("no_canary", format!("filler {name} has no canary; deploy one with --canary"))
        }
        Refusal::NoEarlierFile(name) => {
            ("no_earlier_file", format!("no earlier file of filler {name} has served; deploy one"))
        }
        Refusal::QueueHasFiller { queue, filler } => (
            "queue_has_filler",
            format!("filler {filler} stands on queue {queue}; deploy it without the queue first"),
        ),

        Refusal::QueueHasQueue { queue, below } => (
            "queue_has_queue",
            format!("queue {below} is below {queue}; move or remove it first"),
        ),
        Refusal::QueueHasReservation { queue, reservation } => (
            "queue_has_reservation",
            format!("reservation {reservation} is for queue {queue}; cancel it first"),
        ),
        Refusal::QueueHasJob { queue, job: id, tenant } => {
            let of = tenant.as_ref().map_or(String::new(), |tenant| format!(" of tenant {tenant}"));
            let job = job(*id);
            (
                "queue_has_job",
                format!("{job}{of} is in queue {queue}; cancel it or wait until it has ended"),
            )
        }

        Refusal::NodeInUse(node) => (
            "node_in_use",
            format!("nodes: {node} has allocations and would be taken out or changed; drain it first"),
        ),
        Refusal::JobNotAlone(id) => (
            "job_not_alone",
            format!("nvlink_domain: {} would not be alone in its own; wait for it", job(*id)),
        ),
        Refusal::OldReport(node) => {
            ("old_report", format!("{node} has said something newer since"))
        }
        Refusal::OtherAgent(node) => (
            "other_agent",
            format!(
                "an agent with another folder runs tasks on {node}; stop it, or wait until they have ended or the node is lost"
            ),
        ),
        Refusal::NodeCameAgain(node) => ("node_came_again", format!("{node} has come again since")),
        Refusal::NodeHeard(node) => {
            ("node_heard", format!("{node} is heard, so it is not off; drain it instead"))
        }

        Refusal::AddressExists { replica, addr } => (
            "address_exists",
            format!(
                "addr: replica {replica} has {addr}; take it out first: rowen cluster remove {replica}"
            ),
        ),
        Refusal::ReplicaIdUsed(id) => (
            "replica_id_used",
            format!("replica id {id} was given before; no id is given twice"),
        ),
        Refusal::LastReplica => {
            ("last_replica", "it is the last replica; its data would be gone".into())
        }
        Refusal::ReplicaNotAsked(id) => (
            "replica_not_asked",
            format!("replica {id} has joined meanwhile; ask it which version it reads"),
        ),
        Refusal::OldVersion { version, needs } => {
            let error = CodecError::Older { version: *version, needs: *needs };
            ("old_version", error.to_string())
        }
        Refusal::NotNextVersion { version, to } => (
            "not_next_version",
            format!("cluster version is {version}; {} is next, not {to}", version + 1),
        ),
        Refusal::NoSale(why) => no_sale(*why),
        Refusal::NoTiming => (
            "no_timing",
            "the cluster has no timing yet; its leader sets the first as soon as every replica answers; \
             set it again after `rowen cluster status` shows one"
                .into(),
        ),
        Refusal::OtherTiming { since } => {
            ("other_timing", format!("the timing set at index {since} is not in force"))
        }
        Refusal::ClockJumps { by_s } => (
            "clock_jumps",
            format!("the clock would jump by {by_s} s; set the replica's clock right"),
        ),
    }
}

fn no_sale(why: NoSale) -> (&'static str, String) {
    let dollars = |cents: u64| format!("${}.{:02}", cents / 100, cents % 100);
    match why {
        NoSale::Kind(kind) => (
            "kind_not_sold",
            format!("this buyer may not buy {} leases; ask the operator", kind.as_str()),
        ),
        NoSale::Expired => ("quote_expired", "the quote has expired; ask for a new one".into()),
        NoSale::Taken => {
            ("nodes_taken", "the nodes are not free for that time; ask for a new quote".into())
        }
        NoSale::SoldOut => ("sold_out", "the operator sells no more GPUs at present".into()),
        NoSale::NoPrice => ("no_price", "the price book has no price for all of that time".into()),
        NoSale::OtherPrice => (
            "other_price",
            "the price is not the one that was agreed to; ask for a new quote".into(),
        ),
        NoSale::Credit { left_micros, amount_micros } => {
            let (cost, left) =
                (dollars(amount_micros.div_ceil(10_000)), dollars(left_micros / 10_000));
            (
                "no_credit",
                format!(
                    "it costs {cost}, and {left} of the credit is left; buy less, or ask the operator"
                ),
            )
        }
        NoSale::AboveMax => ("above_max", "the price is above the maximum that was named".into()),
        NoSale::AllNotice => {
            ("all_notice", "a spot lease must be longer than its notice; ask for more time".into())
        }
        NoSale::TooSoon { least_s } => (
            "too_soon",
            format!("the nodes cannot be handed over so soon; begin in {least_s} s or later"),
        ),
        NoSale::CreditUsed => ("credit_used", "the credit is used up; ask the operator".into()),
        NoSale::Ended => ("lease_ended", "the lease has ended, or its notice runs".into()),
    }
}

fn absent(what: &Absent) -> (&'static str, String) {
    let (code, name) = match what {
        Absent::Node(id) => ("no_such_node", format!("node {id}")),
        Absent::NodeNamed(name) => ("no_such_node", format!("node {name}")),
        Absent::Gpu { node, gpu } => ("no_such_gpu", format!("GPU {gpu} in {node}")),
        Absent::Leaf(name) => ("no_such_leaf", format!("leaf {name}")),
        Absent::Link { of, to } => ("no_such_link", format!("link of {of} to {to}")),
        Absent::Filler(id) => ("no_such_filler", format!("filler {id}")),
        Absent::Queue(name) => ("no_such_queue", format!("queue {name}")),
        Absent::Reservation(name) => ("no_such_reservation", format!("reservation {name}")),
        Absent::Buyer(name) => ("no_such_buyer", format!("buyer {name}")),
        Absent::Lease(id) => ("no_such_lease", format!("lease {id}")),
        Absent::Token(name) => ("no_such_token", format!("token {name}")),
        Absent::Secret(name) => ("no_such_secret", format!("secret {name}")),
        Absent::Replica(id) => ("no_such_replica", format!("replica {id}")),
    };
    (code, format!("there is no {name}"))
}

fn too_many(what: Counted, limit: u64) -> (&'static str, String) {
    let there_are = |things, verb| format!("there are {limit} {things} already; {verb} some");
    match what {
        Counted::Jobs => {
            ("many_jobs", format!("{limit} jobs wait or run already; cancel some or wait"))
        }
        Counted::Fillers => ("many_fillers", there_are("fillers", "remove")),
        Counted::Queues => ("many_queues", there_are("queues", "remove")),
        Counted::Reservations => ("many_reservations", there_are("reservations", "cancel")),
        Counted::Faults => (
            "many_faults",
            format!("{limit} parts are faulty already; mend some, or take them out"),
        ),
        Counted::Tokens => ("many_tokens", there_are("tokens", "remove")),
        Counted::Secrets => ("many_secrets", there_are("secrets", "remove")),
        Counted::Prices => ("many_prices", format!("the price book has {limit} lines already")),
        Counted::Buyers => ("many_buyers", format!("there are {limit} buyers already")),
        Counted::Leases => (
            "many_leases",
            format!("there are {limit} leases already; wait until old ones are gone"),
        ),
        Counted::Revoked => ("many_revoked", format!("{limit} are revoked already")),
        Counted::Replicas => {
            ("many_replicas", format!("the cluster has {limit} replicas already; remove one first"))
        }
    }
}

//! The text that cluster versions 1 to 3 store for a rejected command. Frozen: see the parent module.

use crate::{
    Cluster,
    model::{
        FieldError, JobId, Unit, Wrong,
        reasons::{Absent, Counted, NoSale, Refusal},
    },
    past::text::{later, problem},
};

/// The sentence of version 3. Versions 1 and 2 differ only in [`field_before_v3`].
pub(super) fn sentence(view: &Cluster, refusal: &Refusal) -> String {
    let job = |id: JobId| format!("job {id}");
    match refusal {
        Refusal::OldText { text, .. } => text.clone(),

        Refusal::Field(error) | Refusal::Fabric(error) => field(view, error),
        Refusal::Absent(what) => absent(what),
        Refusal::TokenExists(name) => {
            format!("there is a token {name} already; remove it first")
        }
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
                "an agent with another folder runs tasks on {node}; stop it, or wait until they have ended or the node is lost"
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
        Refusal::OldVersion { version, needs } => format!("cluster version is {version}; upgrade every replica first (this needs version {needs})"),
        Refusal::NotNextVersion { version, to } => format!("cluster version is {version}; {} is next, not {to}", version + 1),
        Refusal::NoSale(why) => no_sale(*why),
        Refusal::NoTiming => "the cluster has no timing yet; its leader sets the first as soon as every replica answers; \
             set it again after `rowen cluster status` shows one"
                .into(),
        Refusal::OtherTiming { since } => {
            format!("the timing set at index {since} is not in force")
        }
        Refusal::ClockJumps { by_s } => format!("the clock would jump by {by_s} s; set the replica's clock right"),
        refusal => later(refusal),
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
        NoSale::CreditUsed => "the credit is used up; ask the operator".into(),
        NoSale::Ended => "the lease has ended, or its notice runs".into(),
        why => later(&why),
    }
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
        Absent::Replica(id) => format!("replica {id}"),
        what => return later(what),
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
        Counted::Prices => format!("the price book has {limit} lines already"),
        Counted::Buyers => format!("there are {limit} buyers already"),
        Counted::Leases => {
            format!("there are {limit} leases already; wait until old ones are gone")
        }
        Counted::Revoked => format!("{limit} are revoked already"),
        Counted::Replicas => {
            format!("the cluster has {limit} replicas already; remove one first")
        }
        what => later(&what),
    }
}

fn field(view: &Cluster, FieldError { field, wrong }: &FieldError) -> String {
    match wrong {
        Wrong::Range { value, low, high, unit } => {
            let [is, least, most] = [value, low, high].map(|count| amount(*count, *unit));
            match low {
                0 => format!("{field}: is {is}; choose at most {most}"),
                _ => format!("{field}: is {is}; choose {least} to {most}"),
            }
        }
        Wrong::Said { problem, fix } => format!("{field}: {problem}; {fix}"),
        Wrong::Invalid(invalid) => {
            let (problem, fix) = problem::describe(view, invalid);
            format!("{field}: {problem}; {fix}")
        }
    }
}

/// Versions 1 and 2 give most times and sizes in their smallest unit, and name a list without the position in it.
pub(super) fn field_before_v3(view: &Cluster, error: &FieldError) -> String {
    const TIMES: [&str; 5] = ["duration", "every", "keep_empty", "min_run", "expires"];
    let name = match error.field.as_str() {
        "resources.memory" => "resources.memory_mib",
        name => name.split_once('[').map_or(name, |(list, _)| list),
    };
    let Wrong::Range { value, low, high, unit } = error.wrong else {
        return field(view, &FieldError { field: name.to_owned(), wrong: error.wrong.clone() });
    };
    let unit = if TIMES.contains(&name) { unit } else { Unit::One };
    let [value, low, high] = [value, low, high].map(|count| amount(count, unit));
    format!("{name}: is {value}; choose {low} to {high}")
}

fn amount(count: u64, unit: Unit) -> String {
    let (units, smallest): (&[(u64, &str)], &str) = match unit {
        Unit::One => (&[], ""),
        Unit::Ms => (&[(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")], "ms"),
        Unit::Mib => (&[(1 << 20, "TiB"), (1 << 10, "GiB")], "MiB"),
        Unit::MicroDollar => {
            let part = format!(".{:06}", count % 1_000_000);
            return format!(
                "${}{}",
                count / 1_000_000,
                part.trim_end_matches('0').trim_end_matches('.')
            );
        }
    };
    match units.iter().find(|(size, _)| count > 0 && count.is_multiple_of(*size)) {
        Some((size, name)) => format!("{}{name}", count / size),
        None => format!("{count}{smallest}"),
    }
}

//! The message for each reason of a job or filler.

use jiff::Timestamp;

use super::{AsField, Asks, Field, Name, Reader, Told, Words, control, say};
use crate::{
    Asker, Choice, HeldBy, JobId, Loss, Moment, NodeId, Out, PlannedStart, Start, Taken, Wait, Why,
    accounting::tenant::speaks_for,
};

impl Words<'_> {
    /// Why a job waits, and when it starts.
    pub fn wait(&self, wait: &Wait, asks: Asks<'_>) -> Told {
        let mut told = self.why(&wait.why, asks);
        match wait.start {
            Start::Unknown => {}
            Start::Kept => told.sentence += "; GPUs that come free are kept for it",
            Start::By(PlannedStart { by_ms, after }) => {
                told.sentence += &format!("; starts by {} at the latest", time(by_ms));
                told.fields.push(("start_by_ms", Field::number(by_ms)));
                if let Some(job) = after.map(|job| self.job(job)) {
                    told.sentence += &format!(", when {job} reaches its time limit");
                    told.fields.extend(job.field().map(|job| ("after_job", job)));
                }
            }
        }
        told
    }

    /// A cause, for the job or the filler that it is about.
    pub fn why(&self, why: &Why, asks: Asks<'_>) -> Told {
        let never = if matches!(asks, Asks::Filler(_)) { "" } else { "can never start: " };
        let is_leased = matches!(asks, Asks::Job(spec) if spec.is_leased());
        match why {
            Why::Said(text) => Told::new("said", [], text.clone()),

            Why::MayStillRun => say!(
                "may_still_run",
                "the cluster was restored from a backup, and an attempt started since that backup may still \
                 run; it waits until every lease of before has run out"
            ),
            Why::Failed { times, until_ms } => {
                let mut told = say!(
                    "failed",
                    "it failed {often} and is started again at {at}, on other nodes if they have room",
                    often = if *times == 1 { "once".to_owned() } else { format!("{times} times") },
                    at = time(*until_ms),
                );
                told.fields = vec![
                    ("times", Field::number(u64::from(*times))),
                    ("until_ms", Field::number(*until_ms)),
                ];
                told
            }
            // A tenant is not told what the queues of others may have.
            Why::OverLimit { queue, .. } if self.queue(*queue).field.is_none() => {
                say!("over_limit", "a queue above its own may have no more")
            }
            Why::NotLent { queue, .. } if self.queue(*queue).field.is_none() => {
                say!("not_lent", "another queue does not lend what it is guaranteed")
            }
            Why::OverLimit { queue, gpu_model, limit_gpus, more_gpus } => {
                let model =
                    gpu_model.as_ref().map_or_else(String::new, |model| format!("{model} "));
                say!(
                    "over_limit",
                    "{queue} may have {limit_gpus} {model}GPUs: {more_gpus} more would be too many",
                    queue = self.queue(*queue),
                    gpu_model = gpu_model.clone(),
                    limit_gpus = *limit_gpus,
                    more_gpus = *more_gpus,
                )
            }
            Why::OverUserLimit { queue, limit_gpus, more_gpus } => say!(
                "over_user_limit",
                "one user may have {limit_gpus} GPUs of {queue}: {more_gpus} more would be too many",
                queue = self.queue(*queue),
                limit_gpus = *limit_gpus,
                more_gpus = *more_gpus,
            ),
            Why::NotLent { queue, gpus } => say!(
                "not_lent",
                "{queue} is guaranteed {gpus} GPUs more and does not lend them",
                queue = self.queue(*queue),
                gpus = *gpus,
            ),
            Why::OwnShapesTaken(queue) => say!(
                "own_shapes_taken",
                "{queue} may have no more than it is guaranteed, and its own gangs are in the way there",
                queue = self.queue(*queue),
            ),
            Why::OnHold(HeldBy::User) => say!("held_by_user", "on hold until `rowen job release`"),
            Why::OnHold(HeldBy::Operator) => {
                say!("held_by_operator", "on hold until an operator releases it")
            }
            Why::Begins { at_ms } => {
                let at = time(*at_ms);
                say!("begin_time", "may begin at {at}", at_ms = *at_ms)
            }
            Why::Awaits(parent) => self.parent(parent, false),
            Why::NeverSatisfied(parent) => self.parent(parent, true),
            Why::ArrayTurn => say!("array_turn", "its turn in its array has not come"),
            Why::Tasks(counts) => control::tasks(*counts),
            Why::Skipped => say!("skipped", "the task that it depends on did not complete"),
            Why::Changed => say!("changed", "the job has other settings now"),
            Why::NoCores(lack) => control::no_cores(*lack, asks),
            Why::FreeCores(node) => {
                say!("free_cores", "{node} has most to spare", node = self.node(*node))
            }
            Why::NoNodes if is_leased => {
                say!("no_nodes", "its tenant has no active lease; buy one with `rowen quote`")
            }
            Why::TooLarge { largest, holds, workers } if is_leased => say!(
                "too_large",
                "needs {needs}; its tenant's leased nodes in {largest} hold only {holds} of {workers} workers; lease more nodes",
                needs = asks.for_all(false),
                largest = self.domain(*largest),
                holds = *holds,
                workers = *workers,
            ),
            Why::NoNodes => say!("no_nodes", "the fabric has no nodes yet"),
            Why::NoShare => say!(
                "no_share",
                "needs {needs}; no GPU that is free, shared or a filler's has room for it",
                needs = asks.for_all(false),
            ),
            Why::NoRoom { nearest, has_gpus, needs_gpus, taken, for_level } => {
                let wait = if *for_level { " while its locality wait lasts" } else { "" };
                let of = |(what, gpus): &(Taken, u64)| format!("{} {gpus}", taken_words(*what).0);
                let parts: Vec<String> = taken.iter().map(of).collect();
                let colon = if parts.is_empty() { "" } else { ": " };
                let rest = parts.join(", ");
                let mut told = say!(
                    "no_room",
                    "needs {needs}{wait}; the nearest, {nearest}, can give {has_gpus} of {needs_gpus} GPUs{colon}{rest}",
                    needs = asks.for_all(*for_level),
                    nearest = self.domain(*nearest),
                    has_gpus = *has_gpus,
                    needs_gpus = *needs_gpus,
                );
                let parts = taken.iter().map(|(what, gpus)| (taken_words(*what).1, *gpus));
                told.fields.extend(parts.map(|(name, gpus)| (name, Field::number(gpus))));
                told
            }
            Why::ComesFree(at) => say!(
                "comes_free",
                "needs {needs}: {at} holds it once what already ends there has ended",
                needs = asks.for_all(false),
                at = self.domain(*at),
            ),
            Why::TooLarge { largest, holds, workers } => say!(
                "too_large",
                "can never start: needs {needs}; the largest, {largest}, holds {holds} of {workers} workers when empty",
                needs = asks.for_all(false),
                largest = self.domain(*largest),
                holds = *holds,
                workers = *workers,
            ),
            Why::NoSuchModel => say!(
                "no_such_model",
                "{never}no node has the GPU model asked for; there are {models}",
                models = self.models(),
            ),
            Why::NoSuchLabels => say!(
                "no_such_labels",
                "{never}no node will do for {needs}; the models are {models}",
                needs = asks.for_one(),
                models = self.models(),
            ),
            Why::TooManyGpus { most_gpus } => say!(
                "too_many_gpus",
                "{never}no node has {needs}, the largest has {most_gpus}",
                needs = asks.for_one(),
                most_gpus = *most_gpus,
            ),
            Why::NoSuchHost => say!(
                "no_such_host",
                "{never}no node has {needs} with {cpus} cores and {memory_mib} MiB of memory",
                needs = asks.for_one(),
                cpus = asks.resources().cpus,
                memory_mib = asks.resources().memory_mib,
            ),
            Why::NotReplaced => {
                say!("not_replaced", "no node can take the place of the one that it lost")
            }

            Why::Free { at, choice, room_left } => {
                let choice = match choice {
                    Choice::Tightest => "the tightest fit",
                    Choice::LeavesMost => "it leaves most to jobs to come",
                    Choice::QueueGivesUp => "where its queue gives up as much",
                };
                say!(
                    "free",
                    "free GPUs in {at}, {choice}: room for {room_left} more such workers is left there",
                    at = self.domain(*at),
                    room_left = *room_left,
                )
            }
            Why::FreeShare { node, gpu, shared } => {
                let how = if *shared { "beside its sharers" } else { "a free one" };
                say!(
                    "free_share",
                    "GPU {gpu} of node {node}, {how}: it leaves most to jobs to come",
                    node = self.node(*node),
                    gpu = *gpu,
                )
            }
            Why::FillersLeave { at, gpu, fillers, loss_cents, within_ms, others } => {
                let gpu = gpu.map_or_else(String::new, |gpu| format!("GPU {gpu} of "));
                let leave = if *fillers == 1 { "filler leaves" } else { "fillers leave" };
                let loss = format!("${}.{:02}", loss_cents / 100, loss_cents % 100);
                let others_leave = match others {
                    0 => String::new(),
                    1 => "; 1 other there leaves anyway".into(),
                    more => format!("; {more} others there leave anyway"),
                };
                let mut told = say!(
                    "fillers_leave",
                    "{gpu}{at}: {fillers} {leave}, losing {loss}, within {within_ms} ms{others_leave}",
                    at = self.domain(*at),
                    fillers = *fillers,
                    within_ms = *within_ms,
                );
                told.fields.push(("loss_cents", Field::number(*loss_cents)));
                told
            }
            Why::AllLeave { at, within_ms } => say!(
                "all_leave",
                "{at}: its GPUs come free anyway, within {within_ms} ms",
                at = self.domain(*at),
                within_ms = *within_ms,
            ),
            Why::Guaranteed { at, guests, within_ms } => {
                let leave = match guests {
                    0 => String::from("nobody has to leave"),
                    1 => format!("1 guest leaves within {within_ms} ms"),
                    count => format!("{count} guests leave within {within_ms} ms"),
                };
                say!(
                    "guaranteed",
                    "{at}, guaranteed to its queue: {leave}",
                    at = self.domain(*at),
                    guests = *guests,
                    within_ms = *within_ms,
                )
            }
            Why::JobsEvicted { at, jobs, more, within_ms } => {
                let (who, numbers) = self.jobs(jobs, *more, true);
                say!(
                    "jobs_evicted",
                    "{at}: {who} evicted, none of them could be spared, within {within_ms} ms",
                    at = self.domain(*at),
                    jobs = numbers,
                    within_ms = *within_ms,
                )
            }
            Why::JobsMove { at, jobs, more, within_ms } => {
                let (who, numbers) = self.jobs(jobs, *more, false);
                let verb = if jobs.len() == 1 { "moves" } else { "move" };
                say!(
                    "jobs_move",
                    "{at}: {who} {verb} elsewhere to make room, within {within_ms} ms",
                    at = self.domain(*at),
                    jobs = numbers,
                    within_ms = *within_ms,
                )
            }
            Why::Clear { after_ms, plan } => {
                let plan = match self.reader {
                    Reader::Everything => format!(" (plan at index {plan})"),
                    Reader::Tenant(_) => String::new(), // log indices tell how busy others are
                };
                say!("clear", "its GPUs are clear after {after_ms} ms{plan}", after_ms = *after_ms)
            }
            Why::Replaced(nodes) => {
                let pair = |(new, old): &(NodeId, NodeId)| {
                    format!("{} in the place of {}", self.node(*new), self.node(*old))
                };
                say!(
                    "replaced",
                    "{nodes}",
                    nodes = nodes.iter().map(pair).collect::<Vec<_>>().join(", ")
                )
            }
            Why::Fewer { workers, of } => {
                say!("fewer", "{workers} of {of} workers are left", workers = *workers, of = *of)
            }

            Why::WorkerFailed { rank, node, exit_code, message } => {
                let said = said(message);
                say!(
                    "worker_failed",
                    "worker {rank} on {node} ended with {exit_code}{said}",
                    rank = *rank,
                    node = self.node(*node),
                    exit_code = *exit_code,
                    message,
                )
            }
            Why::WorkerLost { rank, node, how } => {
                let how = match how {
                    Loss::NodeLost => ": its node was lost".into(),
                    Loss::NodeRestarted => ": its node restarted".into(),
                    Loss::Forgotten => ": its agent lost it".into(),
                    Loss::Reported(message) => format!(" was lost{}", said(message)),
                };
                say!(
                    "worker_lost",
                    "worker {rank} on {node}{how}",
                    rank = *rank,
                    node = self.node(*node),
                )
            }
            Why::NodeLost(node) => say!("node_lost", "{node} was lost", node = self.node(*node)),
            Why::NodeOut { node, how } => {
                let how = match how {
                    Out::Silent => "silent",
                    Out::Cordoned => "cordoned",
                    Out::Drained => "drained",
                    Out::SetAside => "set aside",
                    Out::Leased => "leased",
                };
                say!("node_out", "{node} is {how}", node = self.node(*node), how = how.to_owned())
            }
            Why::GpuDown { node, gpu, message } => {
                let said = said(message);
                say!(
                    "gpu_down",
                    "GPU {gpu} of {node} is down{said}",
                    node = self.node(*node),
                    gpu = *gpu,
                    message,
                )
            }
            Why::TimeLimit { limit_s } => {
                say!("time_limit", "ran over its time limit of {limit_s} s", limit_s = *limit_s)
            }
            Why::EvictedFor(job) => {
                say!("evicted", "evicted for {job}", job = self.job(*job))
            }
            Why::WindowBegins(one) => {
                say!("window_begins", "{reservation} begins", reservation = self.reservation(*one))
            }
            Why::Grows { from, to } => {
                say!("grows", "grows from {from} to {to} workers", from = *from, to = *to)
            }
            Why::MovesFor(job) => {
                say!("moves", "moves to make room for {job}", job = self.job(*job))
            }
            Why::Requeued(by) => match self.asker(by) {
                Some(by) => say!("requeued", "requeued by {by}", by),
                None => say!("requeued", "requeued by request"),
            },
            Why::Cancelled { by, when } => {
                let when = match when {
                    Moment::Waiting => " while it waited",
                    Moment::Holding => " before it started",
                    Moment::Running => "",
                };
                match self.asker(by) {
                    Some(by) => say!("cancelled", "cancelled{when}, by {by}", by),
                    None => say!("cancelled", "cancelled{when}"),
                }
            }
            Why::Completed => say!("completed", "every task ended with 0"),

            Why::StillThere => say!("still_there", "an evicted filler did not end in time"),
            Why::NodeUnfit(node) => {
                say!("node_unfit", "{node} can no longer take it", node = self.node(*node))
            }
            Why::UnknownAttempt(job) => say!(
                "unknown_attempt",
                "an attempt of {job} that the backup does not know may run",
                job = self.job(*job),
            ),
            Why::NotGuaranteed => say!("not_guaranteed", "a queue is guaranteed what was held"),

            Why::Drained => say!("drained", "is being drained"),
            Why::Pauses => say!("pauses", "pauses: its last instances failed"),
            Why::MakesRoom => {
                say!("makes_room", "waits for the GPUs of instances that are leaving")
            }
            Why::OtherFillers => say!(
                "other_fillers",
                "the GPUs that it could use are those of fillers that earn as much, or need them for their minimum"
            ),
            Why::LeaseEnds(node) => {
                say!("lease_ends", "the lease of {node} ends", node = self.node(*node))
            }
            Why::NoCredit => say!(
                "no_credit",
                "its buyer has no credit left, or its GPUs are no longer sold; an operator can release it"
            ),
            Why::LeasesReturn { within_ms } => say!(
                "leases_return",
                "leased nodes are handed back within {within_s} s",
                within_s = within_ms.div_ceil(1_000),
            ),
            Why::BorrowedCores(node) => say!(
                "borrowed_cores",
                "borrows the cores of idle GPUs on {node}, and is requeued if a GPU job needs them",
                node = self.node(*node),
            ),
            Why::LimitReserved(job) => say!(
                "limit_reserved",
                "the GPUs that its queue may still use are reserved for {job}, which is ahead of it",
                job = self.job(*job),
            ),
            Why::AwaitsMinimumRun(job) => say!(
                "awaits_minimum_run",
                "{job} borrows its queue's guarantee, and cannot be preempted before its minimum run time ends",
                job = self.job(*job),
            ),
            Why::CoresReserved(job) => say!(
                "cores_reserved",
                "the free cores and memory are reserved for {job}, which is ahead of it",
                job = self.job(*job),
            ),
            Why::TrialWaits => say!(
                "trial_waits",
                "no GPU is free to try the new file again; deploy it again to have an instance leave for it"
            ),
            Why::OftenEvicted { times } => say!(
                "often_evicted",
                "was evicted {times} times within the hour: has its minimum for now",
                times = *times,
            ),
            Why::NoNodeFree { some_reserved } => {
                let host = if asks.for_host() { ", cores and memory" } else { "" };
                let settled = match asks.settle_s() {
                    0 => String::new(),
                    settle_s => format!(" that no gang has had for {settle_s} s"),
                };
                let aside = match some_reserved {
                    true => ", those aside that are kept empty for a reservation",
                    false => "",
                };
                say!(
                    "no_node_free",
                    "no node has {needs}{host} free{settled}{aside}",
                    needs = asks.for_one(),
                )
            }
        }
    }

    /// Jobs in a sentence, and their numbers as a field. A tenant is only told that there are jobs of others, and not
    /// which.
    fn jobs(&self, ids: &[JobId], more: u32, with_queue: bool) -> (String, Option<Field>) {
        let is_one = ids.len() == 1 && more == 0;
        let number = |id: &JobId| match self.job(*id).field() {
            Some(Field::Number(number)) => Some(number),
            _ => None,
        };
        let numbers: Option<Vec<i64>> = ids.iter().map(number).collect();
        let Some(numbers) = numbers.filter(|_| more == 0 || self.reader == Reader::Everything)
        else {
            return (if is_one { "another job" } else { "other jobs" }.to_owned(), None);
        };
        let name = |(id, number): (&JobId, &i64)| match self.view.jobs().get(*id) {
            Some(job) if with_queue => format!("{number} (queue {})", job.spec.queue),
            _ => number.to_string(),
        };
        let names = ids.iter().zip(&numbers).map(name).collect::<Vec<_>>().join(", ");
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let word = if is_one { "job" } else { "jobs" };
        (format!("{word} {names}{more}"), Some(Field::Numbers(numbers)))
    }

    /// Who asked for something. A tenant is only told the names of its own users. `None`: a part of the cluster asked.
    pub(super) fn asker(&self, Asker(by): &Asker) -> Option<Name> {
        if by.is_empty() {
            return None;
        }
        Some(match self.reader {
            Reader::Tenant(own) if !speaks_for(by, own) => Name::hidden("an operator"),
            _ => Name::known(by.clone(), by),
        })
    }

    fn models(&self) -> String {
        let index = self.view.index();
        let ids = (0..index.model_count()).map(rowen_topology::ModelId);
        ids.map(|id| index.model_name(id))
            .filter(|name| !name.is_empty())
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// A message from outside, to be put after Rowen's own words.
fn said(message: &str) -> String {
    if message.is_empty() { String::new() } else { format!(": {message}") }
}

/// `2026-11-22 14:05:00 UTC`. The time is rounded up to seconds.
pub(super) fn time(unix_ms: u64) -> String {
    let unix_s = i64::try_from(unix_ms.div_ceil(1_000)).unwrap_or(i64::MAX);
    let time = Timestamp::from_second(unix_s).unwrap_or(Timestamp::MAX);
    time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// The words before a number of GPUs, and the name of the field with that number.
fn taken_words(what: Taken) -> (&'static str, &'static str) {
    match what {
        Taken::ByGangs => ("gangs have", "gang_gpus"),
        Taken::ByGuaranteed => ("used by queues that are guaranteed them:", "guaranteed_gpus"),
        Taken::Kept => ("kept for a gang ahead:", "kept_gpus"),
        Taken::Reserved => ("reserved on the calendar:", "reserved_gpus"),
        Taken::Leased => ("leased:", "leased_gpus"),
        Taken::Down => ("down, silent or out of service:", "down_gpus"),
        Taken::InPieces => ("in pieces too small:", "in_pieces_gpus"),
        Taken::WithoutHost => ("without cores or memory:", "without_host_gpus"),
        Taken::BesideOthers => ("on nodes that others are on:", "beside_others_gpus"),
        Taken::BesideGroups => ("left over beside whole groups:", "beside_groups_gpus"),
        Taken::BehindFaults => ("behind faulty links:", "behind_faults_gpus"),
    }
}

//! The message for each reason of a job or filler.

use jiff::Timestamp;

use crate::model::Since;
use crate::{
    messages::{
        AsField, Asks, Field, Meaning, MessagePart, Name, Reader, Told, Words, control, plural, say,
    },
    model::{
        HeldBy, JobId, NodeId, PowerShortage,
        reasons::{Asker, Choice, Loss, Moment, Out, PlannedStart, Start, Taken, Wait, Why},
    },
    scheduler::accounting::speaks_for,
};

impl Words<'_> {
    /// Why a job waits, and when it starts.
    pub fn wait(&self, wait: &Wait, asks: Asks<'_>) -> Told {
        let mut told = self.why(&wait.why, asks);
        match wait.start {
            Start::Unknown => {}
            Start::Kept if matches!(asks, Asks::Job(job) if job.resources.is_cpu_only()) => {
                told.sentence += "; cores are reserved for it as they become free"
            }
            Start::Kept => told.sentence += "; GPUs are reserved for it as they become free",
            Start::By(PlannedStart { by_ms, after }) => {
                told.sentence += &format!("; starts by {} at the latest", time(by_ms));
                told.fields.push(("start_by_ms", Field::number(by_ms)));
                if let Some(job) = after.map(|job| self.job(job)) {
                    told.sentence += &format!(", when {job} reaches its time limit");
                    told.fields.extend(job.field().map(|job| ("after_job", job)));
                }
            }
        }
        if let Asks::Job(job) = asks
            && let Some(site) = job.site()
        {
            told.sentence += &format!(
                "; it ran in site {site}, and stays there unless you run `rowen job set --any-site`"
            );
            told.fields.push(("site", Field::Text(site.to_owned())));
        }
        told
    }

    fn power_limit(&self, PowerShortage { domain, limit }: &PowerShortage) -> Told {
        let mut told = match self.reader {
            Reader::Everything => say!(
                "power_limit",
                "waiting for power: {domain} has a limit of {watts} W",
                domain = domain.to_string(),
                watts = limit.watts
            ),
            Reader::Tenant(_) => say!("power_limit", "waiting for power: the site has a limit"),
        };
        if limit.start_ms > self.view.now_ms() {
            told.sentence += &format!(" from {}", time(limit.start_ms));
        }
        if limit.end_ms < u64::MAX {
            told.sentence += &format!(" until {}", time(limit.end_ms));
            told.fields.push(("until_ms", Field::number(limit.end_ms)));
        }
        if limit.ramp_end_ms() > limit.end_ms {
            told.sentence +=
                &format!(", and work returns gradually until {}", time(limit.ramp_end_ms()));
        }
        told
    }

    /// A cause, for the job or the filler that it is about.
    pub fn why(&self, why: &Why, asks: Asks<'_>) -> Told {
        self.worded(why, asks).classified(why)
    }

    fn worded(&self, why: &Why, asks: Asks<'_>) -> Told {
        let never = if matches!(asks, Asks::Filler(_)) { "" } else { "can never start: " };
        let is_leased = matches!(asks, Asks::Job(spec) if spec.is_leased());
        let if_too_large = if why.obstacle().is_some() && !self.is_stored() { never } else { "" };
        match why {
            Why::Said(text) => Told::new("said", [], text.clone()),

            Why::MayStillRun => say!(
                "may_still_run",
                "the cluster was restored from a backup; waiting until no attempt from before the restore can still be running"
            ),
            Why::Failed { times, until_ms } => {
                let mut told = say!(
                    "failed",
                    "failed {often}; retrying at {at}, on other nodes if possible",
                    often = match times {
                        0 => "to start".to_owned(),
                        1 => "once".to_owned(),
                        _ => format!("{times} times"),
                    },
                    at = time(*until_ms),
                );
                told.fields = vec![
                    ("times", Field::number(u64::from(*times))),
                    ("until_ms", Field::number(*until_ms)),
                ];
                told
            }
            // A tenant may not see the limits of other tenants' queues.
            Why::OverLimit { queue, .. } if self.queue(*queue).field.is_none() => {
                say!("over_limit", "{if_too_large}a parent queue is at its GPU limit")
            }
            Why::NotLent { queue, .. } if self.queue(*queue).field.is_none() => {
                say!("not_lent", "another queue does not lend its guaranteed GPUs")
            }
            Why::OverLimit { queue, gpu_model, limit_gpus, more_gpus } => {
                let model =
                    gpu_model.as_ref().map_or_else(String::new, |model| format!("{model} "));
                let told = say!(
                    "over_limit",
                    "{if_too_large}{queue} is limited to {limit_gpus} {model}GPUs; {more_gpus} more would exceed the limit",
                    queue = self.queue(*queue),
                    gpu_model = gpu_model.clone(),
                    limit_gpus = *limit_gpus,
                    more_gpus = *more_gpus,
                );
                self.of_holder(*queue, told)
            }
            Why::OverUserLimit { queue, limit_gpus, more_gpus } => self.of_holder(*queue, say!(
                "over_user_limit",
                "{if_too_large}{queue} is limited to {limit_gpus} GPUs per user; {more_gpus} more would exceed the limit",
                queue = self.queue(*queue),
                limit_gpus = *limit_gpus,
                more_gpus = *more_gpus,
            )),
            Why::NotLent { queue, gpus } => say!(
                "not_lent",
                "{queue} does not lend {gpus} of its guaranteed GPUs",
                queue = self.queue(*queue),
                gpus = *gpus,
            ),
            Why::OwnShapesTaken(queue) => say!(
                "own_shapes_taken",
                "{queue} is limited to its guaranteed shapes, and its own jobs are using them",
                queue = self.queue(*queue),
            ),
            Why::OnHold(HeldBy::User) => {
                let release = MessagePart::release_command();
                say!("held_by_user", "on hold until {release}").marking(release)
            }
            Why::OnHold(HeldBy::Prolog) => {
                let release = MessagePart::release_command();
                say!(
                    "held_after_prolog",
                    "on hold until {release}, because its prolog failed repeatedly"
                )
                .marking(release)
            }
            Why::OnHold(HeldBy::Credit) => say!(
                "held_without_credit",
                "on hold because the prepaid credit ran out; after a payment, run `rowen job release`"
            ),
            Why::OnHold(HeldBy::Suspension) => {
                say!("held_while_suspended", "on hold until an operator resumes the buyer")
            }
            Why::OnHold(HeldBy::Operator) => {
                say!("held_by_operator", "on hold until an operator releases it")
            }
            Why::Begins { at_ms } => {
                let at = time(*at_ms);
                say!("begin_time", "not eligible to start before {at}", at_ms = *at_ms)
            }
            Why::Awaits(parent) => self.parent(parent, false),
            Why::NeverSatisfied(parent) => self.parent(parent, true),
            Why::Roles(why) => self.role_why(why, asks),
            Why::Idle { idle_s, part: Since(Some((idle, gpus))) } => say!(
                "partly_idle_limit",
                "cancelled by its queue, because {idle_gpus} of {gpus} GPUs were idle for {idle_s} s",
                idle_gpus = *idle,
                gpus = *gpus,
                idle_s = *idle_s
            ),
            Why::Idle { idle_s, .. } => say!(
                "idle_limit",
                "cancelled by its queue, because all GPUs were idle for {idle_s} s",
                idle_s = *idle_s
            ),
            Why::PodFailed { exit_code } => say!(
                "pod_failed",
                "a pod failed with exit code {exit_code}",
                exit_code = *exit_code
            ),
            Why::AwaitsPods => say!("awaits_pods", "waiting for Kubernetes to replace its pods"),
            Why::AwaitsQuota => {
                say!("awaits_quota", "its pods would exceed a ResourceQuota of their namespace")
            }
            Why::PowerLimit(shortage) => self.power_limit(shortage),
            Why::Shed => say!("power_shed", "preempted because of a power limit"),
            Why::TooFewForSites => say!(
                "too_few_for_sites",
                "some API keys are limited to a site that has no instance; raise `instances.max`"
            ),
            Why::SitesFull => {
                say!("sites_full", "the sites that have its demand are full or unreachable")
            }
            Why::PlannerFailed => say!(
                "planner_failed",
                "the scheduler skips it because of a bug in Rowen, and will retry it; tell the cluster's operator"
            ),
            Why::KeepsGpus { gpus, until_ms } => say!(
                "keeps_gpus",
                "waiting for replacement nodes; keeps {gpus} GPUs until {at}",
                gpus = *gpus,
                at = time(*until_ms),
            ),
            Why::KeptGpus => say!("kept_gpus", "on the GPUs of its last attempt"),
            Why::Provisional(job) => say!(
                "provisional",
                "provisionally, on GPUs reserved for {job}; stops with its grace period when another job needs them",
                job = self.job(*job),
            ),
            Why::AtLimit { excess, reserved_for } => self.at_limit(excess, *reserved_for),
            Why::OverBudget => say!(
                "over_budget",
                "over its GPU-hour budget, on idle GPUs; stops with its grace period when another job needs them"
            ),
            Why::ArrayTurn => say!("array_turn", "waiting for earlier tasks of its array"),
            Why::Tasks(counts) => control::tasks(*counts),
            Why::Skipped => say!("skipped", "the array task it depends on did not complete"),
            Why::Changed => say!("changed", "the job's settings changed"),
            Why::NoCores(lack) => control::no_cores(*lack, asks),
            Why::FreeCores(node) => {
                say!("free_cores", "{node} has the most spare capacity", node = self.node(*node))
            }
            Why::NoNodes if is_leased => {
                say!("no_nodes", "its tenant has no active lease; buy one with `rowen quote`")
            }
            Why::TooLarge { largest, holds, workers } if is_leased => say!(
                "too_large",
                "needs {needs}; its tenant's leased nodes in {largest} fit only {holds} of {workers} workers; lease \
                 more nodes",
                needs = asks.for_all(false),
                largest = self.domain(*largest),
                holds = *holds,
                workers = *workers,
            ),
            Why::NoNodes => say!("no_nodes", "the fabric has no nodes yet"),
            Why::NoShare => say!(
                "no_share",
                "needs {needs}; no free GPU, filler GPU or GPU that it may share has room",
                needs = asks.for_all(false),
            ),
            Why::NoRoom { nearest, has_gpus, needs_gpus, taken, for_level } => {
                let wait = if *for_level { " until its locality wait expires" } else { "" };
                let is_leased = matches!(asks, Asks::Job(spec) if spec.is_leased());
                let of = |(what, gpus): &(Taken, u64)| match what {
                    Taken::Down if is_leased && !self.is_stored() => {
                        format!("{gpus} being prepared, being returned or out of service")
                    }
                    _ => format!("{gpus} {}", taken_words(*what).0),
                };
                let parts: Vec<String> = taken.iter().map(of).collect();
                let rest = if parts.is_empty() {
                    String::new()
                } else {
                    format!(" ({})", parts.join(", "))
                };
                let some = match has_gpus {
                    0 if !self.is_stored() => "no".to_owned(),
                    _ => format!("only {has_gpus} of {needs_gpus}"),
                };
                let mut told = say!(
                    "no_room",
                    "needs {needs}{wait}; {some} GPUs available in {nearest}, the best \
                     match{rest}",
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
                "needs {needs}; waiting for stopping tasks to exit in {at}",
                needs = asks.for_all(false),
                at = self.domain(*at),
            ),
            Why::TooLarge { largest, holds, workers } => say!(
                "too_large",
                "can never start: needs {needs}; the largest match, {largest}, fits only {holds} of {workers} workers \
                 when empty",
                needs = asks.for_all(false),
                largest = self.domain(*largest),
                holds = *holds,
                workers = *workers,
            ),
            Why::NoSuchModel => say!(
                "no_such_model",
                "{never}no node has the requested GPU model (available: {models})",
                models = self.models(),
            ),
            Why::NoSuchLabels
                if self.view.rooms().own_nodes() == 0 && !self.view.rooms().guests().is_empty() =>
            {
                say!(
                    "no_such_labels",
                    "{never}no node matches {needs} (GPU models: {models}); all nodes are guests, which run only the operator's fillers",
                    needs = asks.for_one(),
                    models = self.models(),
                )
            }
            Why::NoSuchLabels => say!(
                "no_such_labels",
                "{never}no node matches {needs} (GPU models: {models})",
                needs = asks.for_one(),
                models = self.models(),
            ),
            Why::TooManyGpus { most_gpus } => say!(
                "too_many_gpus",
                "{never}no node has {needs}; the largest has {most_gpus}",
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
                say!("not_replaced", "no node is available to replace the lost node")
            }

            Why::Free { at, choice, room_left } => {
                let choice = match choice {
                    Choice::Tightest => "tightest fit",
                    Choice::LeavesMost => "least fragmentation",
                    Choice::QueueGivesUp => "its queue releases as many GPUs there",
                };
                let s = plural(*room_left);
                say!(
                    "free",
                    "free GPUs in {at} ({choice}), leaving room for {room_left} more worker{s}",
                    at = self.domain(*at),
                    room_left = *room_left,
                )
            }
            Why::FreeShare { node, gpu, shared } => {
                let how = if *shared { "shared" } else { "free" };
                let word = if self.is_stored() { "node " } else { "" };
                say!(
                    "free_share",
                    "GPU {gpu} of {word}{node} ({how}, least fragmentation)",
                    node = self.node(*node),
                    gpu = *gpu,
                )
            }
            Why::FillersLeave { at, gpu, fillers, loss_cents, within_ms, others } => {
                let gpu = gpu.map_or_else(String::new, |gpu| format!("GPU {gpu} of "));
                let s = plural(u64::from(*fillers));
                let loss = format!("${}.{:02}", loss_cents / 100, loss_cents % 100);
                let others_leave = match others {
                    0 => String::new(),
                    1 => "; 1 more is already stopping".into(),
                    more => format!("; {more} more are already stopping"),
                };
                let within = MessagePart::duration(*within_ms);
                let mut told = say!(
                    "fillers_leave",
                    "{gpu}{at}: evicts {fillers} filler instance{s} within {within}, losing {loss}{others_leave}",
                    at = self.domain(*at),
                    fillers = *fillers,
                    within_ms = *within_ms,
                );
                told.fields.push(("loss_cents", Field::number(*loss_cents)));
                told.marking(within)
            }
            Why::AllLeave { at, within_ms } => {
                let within = MessagePart::duration(*within_ms);
                say!(
                    "all_leave",
                    "{at}: stopping tasks release the GPUs within {within}",
                    at = self.domain(*at),
                    within_ms = *within_ms,
                )
                .marking(within)
            }
            Why::Guaranteed { at, guests, within_ms } => {
                let within = MessagePart::duration(*within_ms);
                let leave = match guests {
                    0 => String::from("nothing to evict"),
                    1 => format!("evicts 1 borrower within {within}"),
                    count => format!("evicts {count} borrowers within {within}"),
                };
                say!(
                    "guaranteed",
                    "{at}, guaranteed to its queue: {leave}",
                    at = self.domain(*at),
                    guests = *guests,
                    within_ms = *within_ms,
                )
                .marking(within)
            }
            Why::JobsEvicted { at, jobs, more, within_ms } => {
                let (who, numbers) = self.jobs(jobs, *more, true);
                let within = MessagePart::duration(*within_ms);
                say!(
                    "jobs_evicted",
                    "{at}: evicts {who} within {within}",
                    at = self.domain(*at),
                    jobs = numbers,
                    within_ms = *within_ms,
                )
                .marking(within)
            }
            Why::JobsMove { at, jobs, more, within_ms } => {
                let (who, numbers) = self.jobs(jobs, *more, false);
                let within = MessagePart::duration(*within_ms);
                say!(
                    "jobs_move",
                    "{at}: moves {who} to other nodes within {within}",
                    at = self.domain(*at),
                    jobs = numbers,
                    within_ms = *within_ms,
                )
                .marking(within)
            }
            Why::Clear { after_ms, plan } => {
                let plan = match self.reader {
                    Reader::Everything => format!(" (plan at index {plan})"),
                    Reader::Tenant(_) => String::new(), // log indices tell how busy others are
                };
                let after = MessagePart::duration(*after_ms);
                say!("clear", "its GPUs became free after {after}{plan}", after_ms = *after_ms)
                    .marking(after)
                    .marking(MessagePart::new(Meaning::LogIndex, plan))
            }
            Why::Replaced(nodes) => {
                let pair = |(new, old): &(NodeId, NodeId)| {
                    format!("{} replaces {}", self.node(*new), self.node(*old))
                };
                say!(
                    "replaced",
                    "{nodes}",
                    nodes = nodes.iter().map(pair).collect::<Vec<_>>().join(", ")
                )
            }
            Why::Fewer { workers, of } => {
                say!(
                    "fewer",
                    "continues with {workers} of {of} workers",
                    workers = *workers,
                    of = *of
                )
            }

            Why::WorkerFailed { rank, node, exit_code, message, .. } => {
                let said = said(message);
                say!(
                    "worker_failed",
                    "worker {rank} on {node} exited with code {exit_code}{said}",
                    rank = *rank,
                    node = self.node(*node),
                    exit_code = *exit_code,
                    message,
                )
            }
            Why::WorkerLost { rank, node, how } => {
                let how = match how {
                    Loss::NodeLost => ": node unreachable".into(),
                    Loss::NodeRestarted => ": node restarted".into(),
                    Loss::Forgotten => ": the agent has no record of it".into(),
                    Loss::Restored => {
                        ": it ended after the backup from which the cluster was restored".into()
                    }
                    Loss::Reported(message) => said(message),
                };
                say!(
                    "worker_lost",
                    "worker {rank} on {node} was lost{how}",
                    rank = *rank,
                    node = self.node(*node),
                )
            }
            Why::NodeLost(node) => say!("node_lost", "{node} was lost", node = self.node(*node)),
            Why::NodeOut { node, how } => {
                // `how` is a field for programs, so its values never change.
                let (how, state) = match how {
                    Out::Silent => ("silent", "unreachable"),
                    Out::Cordoned => ("cordoned", "cordoned"),
                    Out::Drained => ("drained", "being drained"),
                    Out::SetAside => ("set aside", "in a maintenance window"),
                    Out::Leased => ("leased", "leased"),
                };
                say!("node_out", "{node} is {state}", node = self.node(*node), how = how.to_owned())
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
            Why::NoProgress { timeout_s, hangs, restarts } => say!(
                "no_progress",
                "hung: no output, checkpoint or heartbeat for {timeout_s} s (hang {hangs}, restart limit {restarts})",
                timeout_s = *timeout_s,
                hangs = *hangs,
                restarts = *restarts,
            ),
            Why::EvictedFor(job) => {
                say!("evicted", "evicted for {job}", job = self.job(*job))
            }
            Why::WindowBegins(one) => {
                say!(
                    "window_begins",
                    "{reservation} is starting",
                    reservation = self.reservation(*one)
                )
            }
            Why::Grows { from, to } => {
                say!("grows", "growing from {from} to {to} workers", from = *from, to = *to)
            }
            Why::MovesFor(job) => {
                say!("moves", "moving to make room for {job}", job = self.job(*job))
            }
            Why::Requeued(by) => match self.asker(by) {
                Some(by) => say!("requeued", "requeued by {by}", by),
                None => say!("requeued", "requeued by request"),
            },
            Why::Cancelled { by, when } => {
                let when = match when {
                    Moment::Waiting => " while queued",
                    Moment::Holding => " before it started",
                    Moment::Running => "",
                };
                match self.asker(by) {
                    Some(by) => say!("cancelled", "cancelled by {by}{when}", by),
                    None => say!("cancelled", "cancelled{when}"),
                }
            }
            Why::Completed => say!("completed", "all tasks exited with code 0"),

            Why::StillThere => say!("still_there", "an evicted filler did not exit in time"),
            Why::NodeUnfit(node) => {
                say!("node_unfit", "{node} can no longer run the job", node = self.node(*node))
            }
            Why::UnknownAttempt(job) => say!(
                "unknown_attempt",
                "an attempt of {job} that started after the backup may still be running",
                job = self.job(*job),
            ),
            Why::NotGuaranteed => {
                say!("not_guaranteed", "the GPUs are guaranteed to another queue")
            }

            Why::Drained => say!("drained", "draining"),
            Why::Pauses => say!("pauses", "backing off after instance failures"),
            Why::MakesRoom => {
                say!("makes_room", "waiting for stopping instances to release their GPUs")
            }
            Why::OtherFillers => say!(
                "other_fillers",
                "suitable GPUs are used by fillers that earn at least as much or are at their minimum"
            ),
            Why::Restored(node) => say!(
                "restored",
                "the cluster was restored from a backup, and {node} must be deprovisioned because it may have been leased since",
                node = self.node(*node),
            ),
            Why::LeaseEnds(node) => {
                say!("lease_ends", "the lease of {node} is ending", node = self.node(*node))
            }
            Why::BuyerSuspended => say!("buyer_suspended", "an operator has suspended the buyer"),
            Why::NoCredit => say!(
                "no_credit",
                "the buyer has too little credit, or the GPUs are no longer for sale; add credit, and release the job if it is held"
            ),
            Why::LeasesReturn { within_ms } => say!(
                "leases_return",
                "reclaims leased nodes within {within_s} s",
                within_s = within_ms.div_ceil(1_000),
            ),
            Why::BorrowedCores(node) => say!(
                "borrowed_cores",
                "borrows the cores of idle GPUs on {node}, and is requeued if a GPU job needs them",
                node = self.node(*node),
            ),
            Why::LimitReserved(job) => say!(
                "limit_reserved",
                "the rest of its queue's GPU limit is reserved for {job}, which is ahead of it",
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
                "no free GPU to retry the new revision; deploy it again to replace a running instance"
            ),
            Why::OftenEvicted { times } => say!(
                "often_evicted",
                "evicted {times} times in the last hour; limited to its minimum instances for now",
                times = *times,
            ),
            Why::NoNodeFree { some_reserved } => {
                let host = if asks.for_host() { ", cores and memory" } else { "" };
                let settled = match asks.settle_s() {
                    0 => String::new(),
                    settle_s => format!(" and unused by jobs for {settle_s} s"),
                };
                let aside = match some_reserved {
                    true => ", except nodes kept empty for a reservation, a lease or a check",
                    false => "",
                };
                let nodes = match asks {
                    Asks::Filler(spec) => *spec.serving.gang,
                    _ => None,
                };
                let nodes = nodes.map_or("node has".to_owned(), |gang| {
                    format!(
                        "{} has {} nodes with",
                        crate::messages::level_word(gang.required),
                        gang.workers
                    )
                });
                say!(
                    "no_node_free",
                    "no {nodes} {needs}{host} free{settled}{aside}",
                    needs = asks.for_one(),
                )
            }
        }
    }

    /// Names jobs in a message, with their numbers as a field. A tenant sees only that other tenants' jobs exist.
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
            Some(job) if with_queue => format!("{} (queue {})", self.label(job), job.spec.queue),
            Some(job) => self.label(job),
            None => number.to_string(),
        };
        let names = ids.iter().zip(&numbers).map(name).collect::<Vec<_>>().join(", ");
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        let word = if is_one { "job" } else { "jobs" };
        (format!("{word} {names}{more}"), Some(Field::Numbers(numbers)))
    }

    /// The user who made a request, or `None` for a cluster component. A tenant sees only the names of its own users.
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

/// The words after a number of GPUs, and the name of the field with that number.
fn taken_words(what: Taken) -> (&'static str, &'static str) {
    match what {
        Taken::ByGangs => ("used by jobs", "gang_gpus"),
        Taken::ByGuaranteed => ("used by jobs within their guarantee", "guaranteed_gpus"),
        Taken::Kept => ("reserved for an earlier job", "kept_gpus"),
        Taken::Reserved => ("reserved on the calendar", "reserved_gpus"),
        Taken::OnProbation => ("on probation", "probation_gpus"),
        Taken::Leased => ("leased", "leased_gpus"),
        Taken::Down => ("down or out of service", "down_gpus"),
        Taken::InPieces => ("fragmented", "in_pieces_gpus"),
        Taken::WithoutHost => ("short of cores or memory", "without_host_gpus"),
        Taken::BesideOthers => ("on partly used nodes", "beside_others_gpus"),
        Taken::BesideGroups => ("outside whole groups", "beside_groups_gpus"),
        Taken::BehindFaults => ("behind faulty links", "behind_faults_gpus"),
    }
}

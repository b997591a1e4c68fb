//! Messages for the planner's explanation of a job's status.

use crate::{
    messages::{Asks, Reader, Told, Words, level_word, say, stored::for_reader},
    model::reasons::{Change, Constraint, Note, Summary, Taken, Why, old_causes::cause},
    scheduler::{
        fillers::Filler,
        goodput::{Culprit, RoomFor},
        jobs::{Job, JobState, MAX_INTERRUPTIONS},
        limits::Allowance,
        nodes::StopReason,
    },
};

impl Words<'_> {
    /// A job's situation and its cause.
    pub fn summary(&self, job: &Job, summary: &Summary) -> Told {
        let name = self.own(job);
        let said = |told: Told, how: &str| told.with(|why| format!("{name} {how}: {why}"));
        match summary {
            Summary::AsItIs => self.as_it_is(job),
            Summary::MayGrow { workers, worth, after_s } => say!(
                "may_grow",
                "{name} is running with {workers} of {all} workers; it can grow in {after_s} s at the earliest, if \
                 there is room for {worth} workers that no queued job needs",
                workers = *workers,
                all = job.spec.workers,
                worth = *worth,
                after_s = *after_s,
            )
            .with(|text| {
                let has_budget = Allowance::all_for(self.view, &job.spec).iter().any(|one| one.budget.is_some());
                if has_budget { format!("{text}, and its budget allows them") } else { text.to_string() }
            }),
            Summary::GoesNext(Some(why)) => said(
                self.why(why, Asks::Job(&job.spec)),
                "will be placed in the next scheduling cycle",
            ),
            Summary::GoesNext(None) => {
                say!(
                    "next_plan",
                    "{name} will be placed in the next scheduling cycle: the current cycle is full"
                )
            }
            Summary::Provisional(other) => self
                .why(&Why::provisional(*other), Asks::Job(&job.spec))
                .with(|why| format!("{name} is running {why}")),
            Summary::Waits(wait) => said(self.wait(wait, Asks::Job(&job.spec)), "waits")
                .with(|why| format!("{why}{}{}", self.last_preemption(job), used_interruptions(job))),
        }
    }

    /// The name of the job in question. It comes from the job itself, which may have left the state.
    fn own(&self, job: &Job) -> String {
        format!("job {}", self.label(job))
    }

    /// Why an attempt was interrupted for another job.
    pub fn room_for(&self, room_for: RoomFor) -> String {
        match room_for {
            RoomFor::Move(other) => format!("moved to make room for {}", self.job(other)),
            RoomFor::Preemption(other) => format!("preempted for {}", self.job(other)),
        }
    }

    /// Names the move with which the running attempt began.
    fn last_move(&self, job: &Job) -> String {
        let last = job.goodput.as_ref().and_then(|goodput| goodput.interruptions.last());
        let runs = matches!(job.state, JobState::Starting | JobState::Running);
        match last
            .filter(|last| runs && last.attempt + 1 == job.attempt)
            .and_then(|last| *last.room_for)
        {
            Some(moved @ RoomFor::Move(_)) => format!("; it was {}", self.room_for(moved)),
            _ => String::new(),
        }
    }

    /// Names the preemption that ended the last attempt of a queued job.
    fn last_preemption(&self, job: &Job) -> String {
        let last = job.goodput.as_ref().and_then(|goodput| goodput.interruptions.last());
        let last = last.filter(|last| job.state == JobState::Queued && last.attempt == job.attempt);
        match last.map(|last| (last.culprit, *last.room_for)) {
            Some((_, Some(room_for))) => format!("; it was {}", self.room_for(room_for)),
            Some((Culprit::Preemption, None)) => "; it was preempted".to_owned(),
            _ => String::new(),
        }
    }

    /// Why a filler has no more instances.
    pub fn unfilled(&self, filler: &Filler) -> Told {
        let why = filler.reason.as_ref();
        if why == Some(&Why::OtherFillers)
            && self.view.commerce.spare_instances(filler).instances > 0
            && self.view.commerce.demanded_instances(filler) == 0
        {
            return crate::messages::say!(
                "other_fillers",
                "only batches need an instance, and they wait for GPUs that no other filler wants"
            );
        }
        why.map_or_else(Told::default, |why| self.why(why, Asks::Filler(&filler.spec)))
    }

    /// The message in a task's preemption notice.
    pub fn stop(&self, reason: StopReason) -> String {
        let text = match reason {
            StopReason::Evicted { by } => match self.reader {
                Reader::Everything => return format!("{} needs the GPUs", self.job(by)),
                Reader::Tenant(_) => "another job needs the GPUs",
            },
            StopReason::Cancelled => "cancelled",
            StopReason::Requeued => "requeued by request",
            StopReason::TaskFailed => "a worker failed",
            StopReason::NoProgress => "the job has stopped making progress",
            StopReason::NodeLost => "one of the job's nodes was lost",
            StopReason::NodeDrained => "the node is being drained",
            StopReason::TimeLimit => "the time limit was reached",
            StopReason::Withdrawn => "the filler is being drained, removed or scaled down",
            StopReason::Redeployed => "the filler was redeployed",
            StopReason::Resized => "the job is restarting with more workers or on other nodes",
            StopReason::GpuDown => "one of its GPUs is down",
            StopReason::HealthCheck => "a health check needs the node",
            StopReason::Leased => "a lease of the node is starting",
            StopReason::Finished => "the job's command has finished",
            StopReason::Restored => "the cluster was restored from a backup",
            StopReason::LeaseEnds => "the lease of the node is ending",
            StopReason::Reserved => "a reservation of the node is starting",
            StopReason::Outbid { by } => match self.view.fillers().get(by) {
                Some(by) if self.knows(Some(&by.spec.tenant)) => {
                    return format!("filler {} earns more and needs the GPUs", by.spec.name);
                }
                _ => "a filler that earns more needs the GPUs",
            },
            StopReason::Hung => "its readiness probe has failed for too long",
            StopReason::PowerLimit => "a power limit leaves no watts for it",
            StopReason::Relocated => "the demand has moved to another site",
            StopReason::GuestLeaves => "the Slurm job of its guest node ends",
            StopReason::FailedTest => "it failed the test requests of a gateway",
            StopReason::NeverReady => "it did not become ready in time",
            StopReason::GivesWay => {
                "it runs an unproven revision, and the filler needs the GPUs for its minimum instances"
            }
        };
        text.to_owned()
    }

    /// The message in an instance's preemption notice.
    pub fn instance_stop(&self, reason: StopReason) -> String {
        match reason {
            StopReason::NodeLost => "its node is unreachable".to_owned(),
            reason => self.stop(reason),
        }
    }

    /// Why the attempt of a job is being ended.
    pub fn stopped(&self, job: &Job) -> Told {
        match &job.reason {
            Note::Stops(why) => self.why(why, Asks::Job(&job.spec)),
            Note::Said(text) => {
                let cause = cause(text);
                let sentence = for_reader(self.view, self.reader, cause, Some(job));
                Told { sentence, ..self.reason(job) }
            }
            _ => self.reason(job),
        }
    }

    fn as_it_is(&self, job: &Job) -> Told {
        let has_parts = job.spec.roles().is_some() || job.array.is_some();
        let state = if has_parts { self.view.shown_state(job) } else { job.state };
        let state = match state {
            JobState::Queued => "waits",
            JobState::Holding => "has a pending placement",
            JobState::Starting => "is starting",
            JobState::Running => "is running",
            JobState::Stopping => "is stopping",
            JobState::Completed => "has completed",
            JobState::Failed => "has failed",
            JobState::Cancelled => "was cancelled",
        };
        let required = job.spec.roles().into_iter().flat_map(|_| self.view.tasks_of(job.id));
        let rows = required.filter(|row| !row.spec.is_extra()).chain([job]);
        let preempted_ms = rows.filter_map(|row| self.view.preempted_for_lease_ms(row)).min();
        let lease = preempted_ms.map_or(String::new(), |at_ms| {
            format!(
                "; it will be preempted at {}, when its nodes are leased",
                crate::messages::why::time(at_ms)
            )
        });
        let (name, more) = (self.own(job), self.next_attempt(job) + &self.spares(job) + &lease);
        let past = self.last_move(job) + &self.last_preemption(job) + &used_interruptions(job);
        let more = more + &self.lagging_replica(job) + &past;
        self.stopped(job).with(|why| match why {
            "" => format!("{name} {state}{more}"),
            why => format!("{name} {state}: {why}{more}"),
        })
    }

    fn next_attempt(&self, job: &Job) -> String {
        let held =
            job.hold.as_ref().filter(|_| job.state.waits() || job.state == JobState::Stopping);
        match held.map(|hold| (hold.places.len(), hold.lacks)) {
            Some((_, 0)) if job.allocation.is_some() => "; the next attempt is fully placed".into(),
            None | Some((_, 0)) => String::new(),
            Some((has, lacks)) => {
                format!("; the next attempt keeps {has} worker slots and needs {lacks} more")
            }
        }
    }

    /// For example, `; it has 1 of 2 spare nodes so far: n5`. Empty for a gang that requested none.
    fn spares(&self, job: &Job) -> String {
        let asked = job.spec.shape.spares;
        if asked == 0 || job.state.ended() {
            return String::new();
        }
        let names: Vec<String> = job.spares.iter().map(|id| self.node(*id).to_string()).collect();
        let few = if names.len() < asked as usize { " so far" } else { "" };
        let list = if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
        format!("; it has {} of {asked} spare nodes{few}{list}", names.len())
    }

    /// The changes that would let a job start. Each of them is enough.
    pub fn changes(&self, changes: &[Change]) -> String {
        let words = |change: &Change| match *change {
            Change::Level { new, old } => {
                format!("{} instead of {}", level_word(new), level_word(old))
            }
            Change::FewerWorkers(1) => "1 fewer worker".into(),
            Change::FewerWorkers(fewer) => format!("{fewer} fewer workers"),
            Change::TimeLimit { limit_s } => format!("a time limit of {limit_s} s or less"),
            Change::EndOf { job, in_s } => {
                // `in_s` includes the grace period, so it can exceed the limit that the user has set.
                let left_ms = self.view.jobs().get(job).and_then(|job| match job.limit_ms() {
                    Some(at_ms) => Some(at_ms.saturating_sub(self.view.now_ms())),
                    None => in_s.saturating_mul(1_000).checked_sub(job.spec.notice_ms),
                });
                let (job, in_s) = (self.job(job), left_ms.map_or(in_s, |ms| ms.div_ceil(1_000)));
                format!("the end of {job} (time limit in {in_s} s, plus its grace period)")
            }
        };
        changes.iter().map(words).collect::<Vec<_>>().join(", or ")
    }
}

impl Constraint {
    /// A word for programs, which never changes.
    pub fn code(self) -> &'static str {
        match self {
            Constraint::Fabric => "fabric",
            Constraint::NoNodes => "no_nodes",
            Constraint::Gpus(_) => "gpus",
            Constraint::ComingFree => "coming_free",
            Constraint::Power => "power",
            Constraint::NextPlan => "next_plan",
            Constraint::Notice => "notice",
            Constraint::LastAttempt => "last_attempt",
            Constraint::Replacement => "replacement",
            Constraint::Queue => "queue",
            Constraint::LocalityWait => "locality_wait",
            Constraint::Pause => "pause",
        }
    }

    /// The words for people.
    pub fn words(self) -> &'static str {
        match self {
            Constraint::Fabric => "cluster size and node types",
            Constraint::NoNodes => "no nodes in the fabric",
            Constraint::Gpus(taken) => taken.map_or("GPUs", held_back),
            Constraint::ComingFree => "GPUs being released",
            Constraint::Power => "a power limit",
            Constraint::NextPlan => "the next scheduling cycle",
            Constraint::Notice => "the grace period of preempted work",
            Constraint::LastAttempt => "the previous attempt, which is stopping",
            Constraint::Replacement => "a replacement for the lost node",
            Constraint::Queue => "queue limits",
            Constraint::LocalityWait => "locality wait",
            Constraint::Pause => "backoff after a failure",
        }
    }
}

fn held_back(taken: Taken) -> &'static str {
    match taken {
        Taken::ByGangs => "GPUs used by other jobs",
        Taken::ByGuaranteed => "guarantees of other queues",
        Taken::Kept => "GPUs reserved for an earlier job",
        Taken::OnProbation => "nodes on probation",
        Taken::Leased => "leases",
        Taken::Reserved => "calendar reservations",
        Taken::Down => "GPUs that are down or out of service",
        Taken::InPieces => "fragmentation",
        Taken::WithoutHost => "cores or memory",
        Taken::BesideOthers => "partly used nodes",
        Taken::BesideGroups => "group size",
        Taken::BehindFaults => "faulty links",
    }
}

/// Explains why a job that saves a checkpoint on notice is no longer interrupted.
fn used_interruptions(job: &Job) -> String {
    if *job.interruptions < MAX_INTERRUPTIONS || job.state.ended() {
        return String::new();
    }
    format!(
        "; after {} interruptions, it is no longer moved or started provisionally",
        *job.interruptions
    )
}

//! Presents jobs as Slurm's records. A heterogeneous job has one record for each component, and the waiting tasks of an
//! array share a record.

mod state;
mod tres;
mod usage;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use rowen_api::v1::{Job, JobSpec, JobState, Step, Task};
use rowen_text::pattern::{self, expand};
use rowen_topology::hostlist;

pub(crate) use self::state::State;
use crate::{jobs::array_indexes, value::ranges};

/// The owner of all jobs in a cluster without authentication.
const LOCAL_USER: &str = "local";

#[derive(Clone, Debug)]
pub(crate) struct Record<'a> {
    pub(crate) job: &'a Job,
    pub(crate) spec: &'a JobSpec,
    /// The component's position, and its workers.
    pub(crate) component: Option<(usize, Range<usize>)>,
    /// For the record of an array: the tasks that it stands for, and their state.
    pub(crate) tasks: Option<(Vec<u32>, State)>,
    /// The job that explains why the record waits.
    waiting: &'a Job,
    pub(crate) part: Part<'a>,
}

/// The part of a job that a record describes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part<'a> {
    Job,
    Script,
    Step(&'a Step),
}

/// The records of jobs and array tasks.
pub(crate) fn records(jobs: &[Job]) -> Vec<Record<'_>> {
    let waits = |job: &Job| matches!(job.state(), JobState::Queued | JobState::Holding);
    let mut tasks: BTreeMap<u64, Vec<&Job>> = BTreeMap::new();
    for job in jobs {
        job.task_of.iter().for_each(|task| tasks.entry(task.array).or_default().push(job));
    }
    let arrays: BTreeMap<u64, &Job> =
        jobs.iter().filter(|job| job.array.is_some()).map(|job| (job.id, job)).collect();
    // A waiting task has its own record only if something has happened to it alone.
    let is_merged = |job: &Job| {
        let is_held = job.why.as_ref().is_some_and(|why| why.code.starts_with("held"));
        let array = job.task_of.and_then(|task| arrays.get(&task.array));
        array.is_some_and(|array| settings(array) == settings(job))
            && waits(job)
            && job.attempt == 0
            && !is_held
    };
    let mut all = Vec::new();
    for mut record in jobs.iter().filter(|job| !is_merged(job)).filter_map(Record::new) {
        if record.job.array.is_some() {
            let own = tasks.get(&record.job.id).map_or(&[][..], Vec::as_slice);
            let mut separate: Vec<u32> = own
                .iter()
                .filter(|job| !is_merged(job))
                .filter_map(|job| Some(job.task_of?.index))
                .collect();
            separate.sort_unstable();
            let indexes = record
                .job
                .queued_indexes
                .iter()
                .filter(|index| separate.binary_search(index).is_err());
            let indexes: Vec<u32> = indexes.copied().collect();
            if indexes.is_empty() {
                continue;
            }
            record.tasks = Some((indexes, State::Pending));
            record.waiting = own.iter().copied().find(|job| is_merged(job)).unwrap_or(record.job);
        }
        record.push_components(&mut all);
    }
    all
}

/// The settings that `scontrol update` can change for a single array task.
fn settings(job: &Job) -> Option<impl PartialEq> {
    let JobSpec { name, queue, priority, time_limit_ms, exclude_nodes, slurm, .. } =
        job.spec.as_ref()?;
    Some((name, queue, priority, time_limit_ms, exclude_nodes, slurm))
}

/// The records of a listing that includes the jobs that have finished since `start_ms`.
pub(crate) fn records_since(jobs: &[Job], start_ms: u64) -> Vec<Record<'_>> {
    [records(jobs), cancelled_tasks(jobs, start_ms)].concat()
}

/// The array tasks that were canceled before they were queued, which have no records of their own.
fn cancelled_tasks(jobs: &[Job], start_ms: u64) -> Vec<Record<'_>> {
    let known: BTreeSet<(u64, u32)> =
        jobs.iter().filter_map(|job| job.task_of).map(|task| (task.array, task.index)).collect();
    // If an array is older than the listing, its missing tasks may simply have finished earlier.
    let arrays = jobs.iter().filter(|job| {
        job.submitted_ms >= start_ms && job.array.is_some_and(|counts| counts.cancelled > 0)
    });
    arrays
        .filter_map(|job| {
            let mut record = Record::new(job)?;
            let mut indexes = array_indexes(&record.spec.array)?;
            indexes.retain(|index| {
                !known.contains(&(job.id, *index))
                    && job.queued_indexes.binary_search(index).is_err()
            });
            record.tasks = Some((Vec::from_iter(indexes), State::Cancelled))
                .filter(|(indexes, _)| !indexes.is_empty());
            record.tasks.is_some().then_some(record)
        })
        .collect()
}

impl<'a> Record<'a> {
    pub(crate) fn new(job: &'a Job) -> Option<Record<'a>> {
        Some(Record {
            job,
            spec: job.spec.as_ref()?,
            component: None,
            tasks: None,
            waiting: job,
            part: Part::Job,
        })
    }

    fn push_components(self, all: &mut Vec<Record<'a>>) {
        let size = |group: usize| {
            self.spec
                .slurm
                .get(&format!("SLURM_JOB_NUM_NODES_HET_GROUP_{group}"))?
                .parse::<u16>()
                .ok()
        };
        if !self.spec.slurm.contains_key("SLURM_HET_SIZE") || size(0).is_none() {
            return all.push(self);
        }
        let mut start = 0;
        for (group, nodes) in (0..).map_while(size).map(usize::from).enumerate() {
            all.push(Record { component: Some((group, start..start + nodes)), ..self.clone() });
            start += nodes;
        }
    }

    /// The records of the job's script and steps, in its latest attempt. A step belongs to the component of its first node.
    pub(crate) fn steps(&self) -> Vec<Record<'a>> {
        if self.tasks.is_some() || self.start_ms() == 0 {
            return Vec::new();
        }
        let steps = self
            .job
            .steps
            .iter()
            .filter(|step| step.attempt == self.job.attempt && step.started_ms > 0);
        let is_own = |step: &&Step| {
            self.component.as_ref().is_none_or(|(_, ranks)| {
                let nodes = hostlist::expand(&step.nodes).unwrap_or_default();
                let rank = self.job.tasks.iter().position(|task| Some(&task.node) == nodes.first());
                ranks.contains(&rank.unwrap_or(0))
            })
        };
        let script =
            (self.spec.kind != "interactive" && self.first_rank() == 0).then_some(Part::Script);
        script
            .into_iter()
            .chain(steps.filter(is_own).map(Part::Step))
            .map(|part| Record { part, ..self.clone() })
            .collect()
    }

    fn first_rank(&self) -> u32 {
        self.component.as_ref().map_or(0, |(_, ranks)| ranks.start as u32)
    }

    /// A Slurm attribute of the component, or else of the job.
    pub(crate) fn attribute(&self, name: &str) -> Option<&'a str> {
        self.own(name).or_else(|| self.spec.slurm.get(name).map(String::as_str))
    }

    /// An attribute that each component has on its own.
    pub(crate) fn own(&self, name: &str) -> Option<&'a str> {
        let value = match &self.component {
            Some((group, _)) => self.spec.slurm.get(&format!("{name}_HET_GROUP_{group}")),
            None => self.spec.slurm.get(name),
        };
        value.map(String::as_str)
    }

    pub(crate) fn partition(&self) -> &'a str {
        self.own("SLURM_JOB_PARTITION").unwrap_or(&self.spec.queue)
    }

    /// A host list of the job, or else of the component.
    pub(crate) fn node_filter(&self, list: fn(&JobSpec) -> &String) -> &'a str {
        let is_own = self.component.is_some() && list(self.spec).is_empty();
        list(self.job.gang_of(self.first_rank()).filter(|_| is_own).unwrap_or(self.spec))
    }

    /// The ID as users write it, such as `12`, `12_3`, `12_[4-9%2]`, `12+1` or `12.batch`.
    pub(crate) fn id(&self) -> String {
        let id = self.job.id;
        let job = match (self.index(), &self.component) {
            (Some(list), _) if self.tasks.is_some() => format!("{id}_[{list}]"),
            (Some(index), _) => format!("{}_{index}", self.array_id()),
            (None, Some((group, _))) => format!("{id}+{group}"),
            (None, None) => id.to_string(),
        };
        job + &self.step_suffix()
    }

    pub(crate) fn step_suffix(&self) -> String {
        match self.part {
            Part::Job => String::new(),
            Part::Script => ".batch".to_owned(),
            Part::Step(step) => format!(".{}", step.number),
        }
    }

    /// The ID of the array, or of the job itself if it is not in an array.
    pub(crate) fn array_id(&self) -> u64 {
        self.job.task_of.map_or(self.job.id, |task| task.array)
    }

    /// The array index, or the list of indexes with the array's throttle.
    pub(crate) fn index(&self) -> Option<String> {
        let Some((indexes, _)) = &self.tasks else {
            return Some(self.job.task_of?.index.to_string());
        };
        Some(
            ranges(indexes) + &self.throttle().map(|tasks| format!("%{tasks}")).unwrap_or_default(),
        )
    }

    pub(crate) fn throttle(&self) -> Option<u32> {
        self.spec.array.split_once('%')?.1.parse().ok()
    }

    /// Gives each waiting array task its own record.
    pub(crate) fn split(self) -> Vec<Record<'a>> {
        let Some((indexes, state)) = self.tasks.clone() else { return vec![self] };
        let single = Record { tasks: None, ..self };
        indexes
            .into_iter()
            .map(|index| Record { tasks: Some((vec![index], state)), ..single.clone() })
            .collect()
    }

    pub(crate) fn name(&self) -> &'a str {
        match self.part {
            Part::Job => self.attribute("SLURM_JOB_NAME").unwrap_or(&self.spec.name),
            Part::Script => "batch",
            Part::Step(step) => &step.name,
        }
    }

    pub(crate) fn user(&self) -> &'a str {
        let claimed = self.attribute("SLURM_JOB_USER").filter(|_| self.job.person == LOCAL_USER);
        claimed.unwrap_or(&self.job.person)
    }

    /// The team that is charged, or else the account as it was submitted.
    pub(crate) fn account(&self) -> &'a str {
        if self.spec.team.is_empty() { self.label() } else { &self.spec.team }
    }

    /// The account as it was submitted, or else the tenant.
    pub(crate) fn label(&self) -> &'a str {
        self.attribute("SLURM_JOB_ACCOUNT").unwrap_or(&self.spec.tenant)
    }

    pub(crate) fn qos(&self) -> &'a str {
        self.attribute("SLURM_JOB_QOS").unwrap_or("normal")
    }

    pub(crate) fn command(&self) -> Option<&'a str> {
        let program = self.spec.command.first().filter(|_| !rowen_spec::is_slurm_job(self.spec));
        self.attribute("command").or(program.map(String::as_str))
    }

    /// The unsatisfied dependencies.
    pub(crate) fn dependency(&self) -> Option<String> {
        let names = [
            ("ok", "afterok"),
            ("not-ok", "afternotok"),
            ("started", "after"),
            ("same", "aftercorr"),
        ];
        let is_blocked = self.is_blocked();
        let all = self.spec.after.iter().filter(|one| is_blocked && !one.satisfied);
        let all = all.map(|one| {
            let name = names
                .iter()
                .find(|(own, _)| *own == one.condition)
                .map_or("afterany", |(_, name)| name);
            let result =
                if self.reason() == "DependencyNeverSatisfied" { "failed" } else { "unfulfilled" };
            format!("{name}:{}({result})", one.job)
        });
        Some(all.collect::<Vec<_>>().join(if self.spec.any_dependency { "?" } else { "," }))
            .filter(|text| !text.is_empty())
    }

    /// The workers that the record covers. Empty unless the job has started.
    pub(crate) fn workers(&self) -> &'a [Task] {
        // A requeued job keeps the tasks of its last attempt, even if it is canceled before the next one.
        let is_requeued = self.job.ended_ms > 0 && self.job.queued_ms > self.job.bound_ms;
        let all = if self.tasks.is_some() || self.job_state() == State::Pending || is_requeued {
            &[]
        } else {
            &self.job.tasks[..]
        };
        match (self.part, &self.component) {
            (Part::Script, _) => all.get(..1).unwrap_or_default(),
            (_, Some((_, ranks))) => all.get(ranks.clone()).unwrap_or_default(),
            _ => all,
        }
    }

    pub(crate) fn node_names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.workers().iter().map(|task| task.node.clone()).collect();
        names.dedup();
        names.retain(|name| !name.is_empty());
        names
    }

    pub(crate) fn node_list(&self) -> String {
        match self.part {
            Part::Step(step) => step.nodes.clone(),
            _ => hostlist::compress(&self.node_names()),
        }
    }

    fn is_blocked(&self) -> bool {
        self.reason().starts_with("Dependency") || self.reason().starts_with("JobHeld")
    }

    pub(crate) fn eligible_ms(&self) -> u64 {
        if self.is_blocked() { 0 } else { self.job.queued_ms.max(self.spec.begin_ms) }
    }

    /// 0 unless the job has started.
    pub(crate) fn start_ms(&self) -> u64 {
        match self.part {
            Part::Step(step) => step.started_ms,
            _ if self.workers().is_empty() => 0,
            _ if self.job.running_ms > 0 => self.job.running_ms,
            _ => self.job.bound_ms,
        }
    }

    /// 0 unless the job has finished.
    pub(crate) fn end_ms(&self) -> u64 {
        match self.part {
            Part::Step(step) => step.ended_ms,
            _ => self.job.ended_ms,
        }
    }

    /// The actual start, or else the expected start. A job that ended while waiting started when it ended, as in Slurm.
    /// 0 if the time is unknown.
    pub(crate) fn expected_start_ms(&self) -> u64 {
        let planned = || self.number("start_by_ms").or(self.number("at_ms")).unwrap_or(0);
        [self.start_ms(), self.end_ms()].into_iter().find(|ms| *ms > 0).unwrap_or_else(planned)
    }

    /// The actual end, or else the end of the time limit. 0 if both are unknown.
    pub(crate) fn expected_end_ms(&self) -> u64 {
        match (self.end_ms(), self.expected_start_ms(), self.limit_ms()) {
            (0, start_ms @ 1.., limit_ms @ 1..) => start_ms + limit_ms,
            (end_ms, ..) => end_ms,
        }
    }

    pub(crate) fn elapsed_s(&self) -> u64 {
        let end_ms = Some(self.end_ms()).filter(|ms| *ms > 0).unwrap_or_else(rowen_client::now_ms);
        Some(self.start_ms())
            .filter(|ms| *ms > 0)
            .map_or(0, |start_ms| (end_ms / 1_000).saturating_sub(start_ms / 1_000))
    }

    /// The time limit of the latest attempt, or 0 if there is none.
    fn limit_ms(&self) -> u64 {
        Some(self.job.attempt_limit_ms).filter(|ms| *ms > 0).unwrap_or(self.spec.time_limit_ms)
    }

    pub(crate) fn limit_s(&self) -> Option<u64> {
        Some(self.limit_ms().div_ceil(1_000)).filter(|seconds| *seconds > 0)
    }

    pub(crate) fn restarts(&self) -> u32 {
        self.job.attempt.saturating_sub(u32::from(!self.workers().is_empty()))
    }

    /// The absolute path of the job's output or error file, with the patterns replaced that are known.
    pub(crate) fn file(&self, is_error: bool) -> String {
        let spec = self.spec;
        let written = if is_error && !spec.error.is_empty() { &spec.error } else { &spec.output };
        let name = expand(written, |letter| {
            Some(match letter {
                'j' | 'J' => pattern::Value::Number(self.job.id),
                'A' => pattern::Value::Number(self.array_id()),
                'a' => pattern::Value::Number(self.job.task_of?.index.into()),
                'u' => pattern::Value::Text(self.user()),
                'x' => pattern::Value::Text(self.name()),
                _ => return None,
            })
        });
        if name.is_empty() || name.starts_with(['/', '~']) {
            name
        } else {
            format!("{}/{name}", spec.working_dir)
        }
    }
}

/// The ID of the Unix user with this name on this machine.
pub(crate) fn uid(user: &str) -> u32 {
    const NOBODY: u32 = 65_534;
    nix::unistd::User::from_name(user).ok().flatten().map_or(NOBODY, |user| user.uid.as_raw())
}

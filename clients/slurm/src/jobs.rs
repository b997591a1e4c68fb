//! Fetches jobs, and applies the filters that several commands share.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use rowen_api::v1::{GetJobRequest, Job, JobChoice, ListEndedJobsRequest, ListJobsRequest};
use rowen_client::{CallError, Client};
use rowen_spec::sbatch::site_name;

use crate::{
    record::{Part, Record, State},
    unix_user,
};

/// How long `squeue` and `scontrol` show a finished job. Slurm calls this `MinJobAge`.
pub(crate) const MIN_JOB_AGE_S: u64 = 300;
pub(crate) const INVALID_ID: &str = "Invalid job id specified";

/// A job ID as users write it: `12`, `12_3`, `12_[1-5]`, `12+1` or `12.0`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selector {
    pub(crate) job: u64,
    pub(crate) indexes: Option<BTreeSet<u32>>,
    pub(crate) component: Option<usize>,
    pub(crate) step: Option<String>,
}

impl Selector {
    /// Parses lists of IDs that are separated by commas or spaces. An empty ID is an error, because a filter without IDs
    /// matches every job.
    pub(crate) fn parse(lists: &[String]) -> anyhow::Result<Vec<Selector>> {
        let mut ids = Vec::new();
        for list in lists {
            let mut in_brackets = false;
            let parts = list.split(|c| {
                in_brackets = c == '[' || (in_brackets && c != ']');
                !in_brackets && c == ','
            });
            for part in parts {
                ensure!(!part.trim().is_empty(), "Invalid job id: {list:?} has an empty ID");
                for id in part.split_whitespace() {
                    ids.push(Selector::one(id).with_context(|| format!("Invalid job id: {id}"))?);
                }
            }
        }
        Ok(ids)
    }

    /// Like [`Selector::parse`], for commands that only list jobs. It accepts the final comma that `tr '\n' ,` leaves.
    pub(crate) fn parse_for_listing(lists: &[String]) -> anyhow::Result<Vec<Selector>> {
        let trim = |list: &String| list.strip_suffix(',').unwrap_or(list).to_owned();
        Selector::parse(&lists.iter().map(trim).collect::<Vec<_>>())
    }

    fn one(text: &str) -> Option<Selector> {
        let split = |text: &'_ str, mark| {
            text.split_once(mark)
                .map_or((text.to_owned(), None), |(a, b)| (a.to_owned(), Some(b.to_owned())))
        };
        let (job, step) = split(text, '.');
        let (job, component) = split(&job, '+');
        let (job, indexes) = split(&job, '_');
        let indexes = match indexes.as_deref() {
            None | Some("*") => None,
            Some(list) => Some(array_indexes(list.trim_matches(['[', ']']))?),
        };
        let component = component.map(|group| group.parse()).transpose().ok()?;
        let job = job.parse().ok().filter(|_| step.as_deref() != Some(""))?;
        Some(Selector { job, indexes, component, step })
    }

    /// The names by which the cluster knows the selected jobs.
    pub(crate) fn targets(&self) -> Vec<String> {
        match &self.indexes {
            Some(indexes) => indexes.iter().map(|index| format!("{}_{index}", self.job)).collect(),
            None => vec![self.job.to_string()],
        }
    }

    /// The component that the ID selects, unless it is the first, which stands for the whole job as in Slurm.
    pub(crate) fn later_component(&self) -> Option<usize> {
        self.component.filter(|group| *group > 0)
    }

    fn selects(&self, record: &Record<'_>, index: Option<u32>) -> bool {
        let is_index =
            self.indexes.as_ref().is_none_or(|all| index.is_some_and(|index| all.contains(&index)));
        let component = record.component.as_ref().map_or(0, |(group, _)| *group);
        is_index && self.component.is_none_or(|group| group == component)
    }
}

/// Separates the job from the component in an ID such as `12+1`.
pub(crate) fn split_component(id: &str) -> (&str, Option<&str>) {
    id.split_once('+').map_or((id, None), |(job, group)| (job, Some(group)))
}

/// Parses the indexes of an array, such as `1-7:2,9%2`.
pub(crate) fn array_indexes(list: &str) -> Option<BTreeSet<u32>> {
    const MAX_INDEXES: usize = 1 << 20;
    let mut all = BTreeSet::new();
    for part in list.split('%').next()?.split(',') {
        let (range, step) = part.split_once(':').unwrap_or((part, "1"));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let step = step.parse().ok().filter(|step| *step > 0)?;
        let indexes = first.parse::<u32>().ok()?..=last.parse().ok()?;
        if indexes.is_empty() {
            return None;
        }
        all.extend(indexes.step_by(step).take(MAX_INDEXES + 1));
        if all.len() > MAX_INDEXES {
            return None;
        }
    }
    Some(all)
}

/// An empty list matches every job.
#[derive(Debug, Default)]
pub(crate) struct Filter {
    pub(crate) ids: Vec<Selector>,
    pub(crate) is_mine: bool,
    pub(crate) users: Vec<String>,
    pub(crate) names: Vec<String>,
    pub(crate) partitions: Vec<String>,
    pub(crate) accounts: Vec<String>,
    pub(crate) qos: Vec<String>,
    pub(crate) nodes: BTreeSet<String>,
    pub(crate) states: Option<Vec<State>>,
}

impl Filter {
    /// The caller's Unix name selects the caller's jobs, whatever name the cluster has for the caller.
    pub(crate) fn set_users(&mut self, users: Vec<String>) {
        let own = || [unix_user(), nix::unistd::getuid().to_string()];
        match &users[..] {
            [user] if own().contains(user) => self.is_mine = true,
            _ => self.users = users,
        }
    }

    pub(crate) fn set_nodes(&mut self, list: Option<&str>) -> anyhow::Result<()> {
        // Epilogs ask for the jobs on `localhost` or `$HOSTNAME` before they clean up after a user.
        let host = nix::unistd::gethostname()?.to_string_lossy().into_owned();
        let short = host.split('.').next().unwrap_or_default();
        let mut names = list.map(crate::host_file::expand).transpose()?.unwrap_or_default();
        if names.iter().any(|name| ["localhost", &host, short].contains(&name.as_str())) {
            names.push(std::env::var("ROWEN_NODE").unwrap_or_else(|_| short.to_owned()));
        }
        self.nodes = names.into_iter().collect();
        Ok(())
    }

    /// The part of the filter that the cluster applies.
    pub(crate) fn choice(&self) -> JobChoice {
        JobChoice {
            name_match: 0,
            mine: self.is_mine,
            ids: self.ids.iter().map(|id| id.job).collect(),
            ..JobChoice::default()
        }
    }

    /// Applies the rest of the filter. `state` gives the state that the command shows.
    pub(crate) fn apply<'a>(
        &self,
        mut records: Vec<Record<'a>>,
        state: fn(&Record<'a>) -> State,
    ) -> Vec<Record<'a>> {
        let has =
            |list: &[String], value: &str| list.is_empty() || list.iter().any(|one| one == value);
        let convert = |list: &[String]| list.iter().map(|name| site_name(name)).collect::<Vec<_>>();
        let (partitions, accounts) = (convert(&self.partitions), convert(&self.accounts));
        let mut ids: BTreeMap<u64, Vec<&Selector>> = BTreeMap::new();
        self.ids.iter().for_each(|id| ids.entry(id.job).or_default().push(id));
        records.retain_mut(|record| {
            self.states.as_ref().is_none_or(|states| states.contains(&state(record)))
                && has(&self.users, record.user())
                && has(&self.names, record.name())
                && has(&partitions, record.partition())
                && (accounts.is_empty()
                    || has(&accounts, &site_name(record.account()))
                    || (record.label() != "default" && has(&accounts, &site_name(record.label()))))
                && has(&self.qos, record.qos())
                && (self.nodes.is_empty()
                    || record.workers().iter().any(|task| self.nodes.contains(&task.node)))
                && (ids.is_empty() || narrow(record, &ids))
        });
        records
    }

    /// Whether the IDs select a step. They select all steps of a job unless they name some.
    pub(crate) fn has_step(&self, record: &Record<'_>) -> bool {
        let mut own =
            self.ids.iter().filter(|id| [record.job.id, record.array_id()].contains(&id.job));
        let is_named = |name: &String| record.step_suffix().strip_prefix('.') == Some(name);
        self.ids.is_empty()
            || matches!(record.part, Part::Job)
            || own.any(|id| id.step.as_ref().is_none_or(is_named))
    }
}

/// Whether the IDs select a record. An array's record keeps only the selected tasks.
fn narrow(record: &mut Record<'_>, ids: &BTreeMap<u64, Vec<&Selector>>) -> bool {
    let own: Vec<&Selector> = [record.job.id, record.array_id()]
        .iter()
        .filter_map(|id| ids.get(id))
        .flatten()
        .copied()
        .collect();
    let Some((mut indexes, state)) = record.tasks.take() else {
        return own.iter().any(|id| id.selects(record, record.job.task_of.map(|task| task.index)));
    };
    indexes.retain(|index| own.iter().any(|id| id.selects(record, Some(*index))));
    !record.tasks.insert((indexes, state)).0.is_empty()
}

/// The active jobs and array tasks. `is_brief` omits commands and directories.
pub(crate) async fn active(
    client: &mut Client,
    choice: JobChoice,
    is_brief: bool,
) -> Result<Vec<Job>, CallError> {
    Ok(client.list_jobs(active_request(choice, is_brief)).await?.jobs)
}

pub(crate) fn active_request(choice: JobChoice, brief: bool) -> ListJobsRequest {
    ListJobsRequest {
        choice: Some(choice),
        brief,
        tasks: true,
        queued_indexes: true,
        ..Default::default()
    }
}

/// A request for the jobs and array tasks that have finished since a time.
pub(crate) fn tasks_since(since_ms: u64, choice: JobChoice) -> ListEndedJobsRequest {
    ListEndedJobsRequest { since_ms, choice: Some(choice), tasks: true, ..Default::default() }
}

pub(crate) async fn finished(
    client: &mut Client,
    request: ListEndedJobsRequest,
) -> Result<Vec<Job>, CallError> {
    let (mut stream, mut jobs) = (client.list_ended_jobs(request).await?, Vec::new());
    while let Some(job) = stream.message().await? {
        jobs.push(job);
    }
    Ok(jobs)
}

pub(crate) fn recent_since_ms() -> u64 {
    rowen_client::now_ms().saturating_sub(MIN_JOB_AGE_S * 1_000)
}

/// The active jobs, and those that have finished within [`MIN_JOB_AGE_S`].
pub(crate) async fn recent(
    client: &mut Client,
    choice: JobChoice,
    is_brief: bool,
) -> Result<Vec<Job>, CallError> {
    let request = ListJobsRequest { all: true, ..active_request(choice.clone(), is_brief) };
    let since_ms = recent_since_ms();
    let mut jobs = client.list_jobs(request).await?.jobs;
    jobs.retain(|job| job.ended_ms == 0 || job.ended_ms >= since_ms);
    // Array tasks move to the archive as soon as they finish.
    let listed: BTreeSet<u64> = jobs.iter().map(|job| job.id).collect();
    let arrays = jobs.iter().filter(|job| job.array.is_some()).map(|job| job.id);
    let missing = choice.ids.iter().copied().filter(|id| !listed.contains(id));
    let ids: Vec<u64> = arrays.chain(missing).collect();
    if !ids.is_empty() {
        let tasks = finished(client, tasks_since(since_ms, JobChoice { ids, ..choice })).await?;
        jobs.extend(tasks.into_iter().rev().filter(|task| !listed.contains(&task.id)));
    }
    Ok(jobs)
}

/// Adds the steps of the jobs that are running, which a listing omits.
pub(crate) async fn add_steps(client: &mut Client, jobs: &mut [Job]) -> Result<(), CallError> {
    let has_steps =
        |job: &&mut Job| job.ended_ms == 0 && job.array.is_none() && !job.tasks.is_empty();
    for job in jobs.iter_mut().filter(has_steps) {
        job.steps =
            client.get_job(GetJobRequest { id: job.id.to_string(), at_leader: false }).await?.steps;
    }
    Ok(())
}

/// Replaces the running jobs with the leader's records, which include their steps and their usage so far.
pub(crate) async fn add_usage(client: &mut Client, jobs: &mut [Job]) -> Result<(), CallError> {
    for job in jobs
        .iter_mut()
        .filter(|job| job.ended_ms == 0 && job.array.is_none() && !job.tasks.is_empty())
    {
        *job = client.get_job(GetJobRequest { id: job.id.to_string(), at_leader: true }).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_select_tasks_components_and_steps() {
        let all = Selector::parse(&["7,12_[1-5:2,9%2]".into(), "8+1.batch".into()]).unwrap();
        assert_eq!(all[1].targets(), ["12_1", "12_3", "12_5", "12_9"]);
        assert_eq!(
            all[2],
            Selector { job: 8, component: Some(1), step: Some("batch".into()), indexes: None }
        );
        for invalid in ["x", "7_", "7_[0-4000000000]", "7+a"] {
            assert!(Selector::parse(&[invalid.into()]).is_err(), "{invalid}");
        }
    }

    #[test]
    fn an_empty_id_is_rejected() {
        for list in
            ["", " ", ",", ",7", "7,,8", "7, ,8", "_3", ".0", "7.", "7_[]", "7_[1,]", "7_[5-3]"]
        {
            let lists = ["5".to_owned(), list.to_owned()];
            assert!(Selector::parse(&lists).is_err(), "{list:?}");
            assert!(Selector::parse_for_listing(&lists).is_err(), "{list:?}");
        }
        assert!(Selector::parse(&["7,".into()]).is_err());
        assert_eq!(Selector::parse_for_listing(&["7, 8 9,".into()]).unwrap().len(), 3);
        assert_eq!(Selector::parse(&[]).unwrap(), []);
    }
}

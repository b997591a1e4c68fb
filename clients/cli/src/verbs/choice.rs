//! Filters jobs by owner, name and state, for all commands that accept multiple jobs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use clap::Args;
use rowen_api::v1::{GetJobRequest, Job, JobChoice, JobState, ListJobsRequest};
use rowen_client::{CallError, Client, job_state, jobs, list_jobs, note};
use rowen_topology::hostlist;
use tonic::Status;

use super::session::Session;
use crate::exit::{DONE, Outcome, UsageError};
use crate::output::words::has_ended;
use rowen_state::Feature;

const ALL: [JobState; 8] = [
    JobState::Queued,
    JobState::Holding,
    JobState::Starting,
    JobState::Running,
    JobState::Stopping,
    JobState::Completed,
    JobState::Failed,
    JobState::Cancelled,
];

/// Job filters.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Job filters")]
pub(super) struct ChoiceArgs {
    /// Select only your own jobs.
    #[arg(long, conflicts_with = "user")]
    me: bool,
    /// Select only this user's jobs; use the name shown by `rowen whoami`.
    #[arg(long, value_name = "USER", default_value = "", hide_default_value = true)]
    pub(super) user: String,
    /// Select only jobs with this name; supports the wildcards * and ?, for example 'sweep-*'.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    name: String,
    /// Select only jobs in these states, for example queued,holding.
    #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = state)]
    state: Vec<JobState>,
    /// Select only this tenant's jobs.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(super) tenant: String,
    /// Select only jobs in this queue.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(super) queue: String,
}

/// Job filters of `job set`. That command uses --name and --queue for the new values, so these two filters are renamed.
#[derive(Debug, Args)]
#[command(next_help_heading = "Job filters")]
pub(super) struct SetChoiceArgs {
    /// Select only your own jobs.
    #[arg(long, conflicts_with = "user")]
    me: bool,
    /// Select only this user's jobs; use the name shown by `rowen whoami`.
    #[arg(long, value_name = "USER", default_value = "", hide_default_value = true)]
    user: String,
    /// Select only jobs with this name; supports the wildcards * and ?, for example 'sweep-*'.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    named: String,
    /// Select only jobs in these states, for example queued,holding.
    #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = state)]
    state: Vec<JobState>,
    /// Select only this tenant's jobs.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    tenant: String,
    /// Select only jobs in this queue.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    in_queue: String,
}

impl From<SetChoiceArgs> for ChoiceArgs {
    fn from(args: SetChoiceArgs) -> ChoiceArgs {
        let SetChoiceArgs { me, user, named, state, tenant, in_queue } = args;
        ChoiceArgs { me, user, name: named, state, tenant, queue: in_queue }
    }
}

fn state(text: &str) -> Result<JobState, String> {
    let meant = match text.to_ascii_lowercase().as_str() {
        "pending" | "pd" => "queued".to_owned(),
        "r" => "running".to_owned(),
        word => word.to_owned(),
    };
    let found = ALL.into_iter().find(|state| job_state(*state) == meant);
    found.ok_or_else(|| format!("choose {}", ALL.map(job_state).join(", ")))
}

fn usage(what: &str) -> anyhow::Error {
    UsageError(what.to_owned()).into()
}

impl ChoiceArgs {
    /// Whether nothing was said.
    fn is_empty(&self) -> bool {
        self.choice() == JobChoice::default() && self.tenant.is_empty() && self.queue.is_empty()
    }

    pub(super) fn choice(&self) -> JobChoice {
        JobChoice {
            mine: self.me,
            user: self.user.clone(),
            name: self.name.clone(),
            states: self.state.iter().map(|state| (*state).into()).collect(),
        }
    }

    /// Refuses a choice that the cluster would not heed, because it runs an older build.
    pub(super) fn check(&self, cluster_version: u32) -> Result<(), CallError> {
        if cluster_version > 0 || self.choice() == JobChoice::default() {
            return Ok(());
        }
        let why =
            "the cluster runs an older build, which cannot choose jobs by user, name or state";
        Err(CallError::Refused { status: Box::new(Status::unimplemented(why)) })
    }

    /// Whether a state is named in which a job has ended.
    pub(super) fn has_ended_state(&self) -> bool {
        self.state.iter().any(|state| has_ended(*state))
    }

    /// The live jobs that are meant by id or by choice. Jobs of others are meant only where their user is named.
    pub(super) async fn live(
        mut self,
        client: &mut Client,
        ids: Vec<String>,
        queued: QueuedTasks,
    ) -> anyhow::Result<Meant> {
        match (ids.is_empty(), self.is_empty()) {
            (false, true) => {
                return Ok(Meant {
                    ids: ids.into_iter().flat_map(tasks).collect(),
                    are_chosen: false,
                });
            }
            (true, false) => {}
            (true, true) => return Err(usage("name a job, or choose some by a flag like --me")),
            (false, false) => return Err(usage("name jobs or choose them by flags, not both")),
        }
        self.me = self.user.is_empty();
        let request = ListJobsRequest {
            tenant: self.tenant.clone(),
            queue: self.queue.clone(),
            // States are compared here, because the tasks of one array may be in several.
            choice: Some(JobChoice { states: Vec::new(), ..self.choice() }),
            brief: true,
            tasks: !self.state.is_empty(),
            queued_indexes: self.state.contains(&JobState::Queued),
            ..ListJobsRequest::default()
        };
        let answer = client.call(request, list_jobs).await?;
        self.check(answer.cluster_version)?;
        let mut chosen: Vec<_> =
            answer.jobs.iter().flat_map(|job| self.parts_of(job, queued)).collect();
        if chosen.is_empty() {
            note("no such job waits or runs; jobs of others are meant only with --user");
        }
        chosen.sort_unstable();
        let ids = chosen.into_iter().map(|(id, index)| match index {
            Some(index) => format!("{id}_{index}"),
            None => id.to_string(),
        });
        Ok(Meant { ids: ids.collect(), are_chosen: true })
    }

    /// The parts of a job that are in a chosen state, each as an id and the index of a task. An array that waits is meant
    /// whole.
    fn parts_of(&self, job: &Job, queued: QueuedTasks) -> Vec<(u64, Option<u32>)> {
        let waits = matches!(job.state(), JobState::Queued | JobState::Holding);
        let whole = vec![(job.id, None)];
        match job.task_of {
            _ if self.state.is_empty() => whole,
            None if job.array.is_some() && !waits => match queued {
                QueuedTasks::AsArray if !job.queued_indexes.is_empty() => whole,
                _ => job.queued_indexes.iter().map(|index| (job.id, Some(*index))).collect(),
            },
            _ if !self.state.contains(&job.state()) => Vec::new(),
            None => whole,
            // The array stands for its waiting tasks, because most of them are not listed.
            Some(_) if waits => Vec::new(),
            Some(task) => vec![(task.array, Some(task.index))],
        }
    }
}

/// How the queued tasks of a running array are named when they are chosen by their state.
#[derive(Clone, Copy, Debug)]
pub(super) enum QueuedTasks {
    /// Each has its own id.
    OneByOne,
    /// The array stands for them. That suits a change which does nothing to running tasks.
    AsArray,
}

/// The jobs that a verb is about.
pub(super) struct Meant {
    /// They are in the order in which they were named, or else the oldest comes first.
    ids: Vec<String>,
    /// Whether flags chose them.
    are_chosen: bool,
}

impl Meant {
    /// Puts jobs before those that they depend on, so that the end of a parent neither starts nor ends one of them. A
    /// child is always newer than its parents. Named jobs without dependencies keep their order, on which scripts may rely.
    pub(super) async fn put_children_first(
        &mut self,
        client: &mut Client,
    ) -> Result<(), CallError> {
        if self.are_chosen {
            self.ids.reverse();
            return Ok(());
        }
        let names: BTreeSet<String> =
            self.ids.iter().map(|id| without_index(id).to_owned()).collect();
        if names.len() < 2 {
            return Ok(());
        }
        let mut children = BTreeMap::new();
        for name in names {
            let get = |ch, r| async move { jobs(ch).get_job(r).await };
            match client.call(GetJobRequest { id: name.clone(), at_leader: false }, get).await {
                Ok(job) if job.spec.as_ref().is_some_and(|spec| !spec.after.is_empty()) => {
                    children.insert(name, job.id);
                }
                // The verb itself reports a job that does not exist.
                Ok(_) | Err(CallError::Refused { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.ids.sort_by_key(|id| Reverse(children.get(without_index(id)).copied()));
        Ok(())
    }

    /// Does `act` to each job. It is no error if one that flags chose has ended meanwhile.
    pub(super) async fn each(
        &self,
        session: &mut Session,
        mut act: impl AsyncFnMut(&mut Session, &String) -> Outcome,
    ) -> Outcome {
        let one = async |session: &mut Session, id: &String| -> Outcome {
            match act(session, id).await {
                Err(error) if self.are_chosen && says_ended(&error) => Ok(ExitCode::from(DONE)),
                outcome => outcome,
            }
        };
        session.each(&self.ids, one).await
    }
}

/// Whether a request was refused because its job has ended.
fn says_ended(error: &anyhow::Error) -> bool {
    let Some(CallError::Refused { status }) = error.downcast_ref::<CallError>() else {
        return false;
    };
    let code = status.metadata().get(rowen_api::REASON_KEY);
    code.and_then(|code| code.to_str().ok()) == Some("job_ended")
}

/// The array of a task like `12_3`. Any other id stays as it is.
fn without_index(id: &str) -> &str {
    match id.split_once('_') {
        Some((array, _)) if array.parse::<u64>().is_ok() => array,
        _ => id,
    }
}

/// The id of the job with this name. A request that gives or takes away that name must use the id: if it is sent again, the
/// name means something else.
pub(super) async fn id_of(client: &mut Client, name: &str) -> Result<String, CallError> {
    let get = |ch, r| async move { jobs(ch).get_job(r).await };
    let job = client.call(GetJobRequest { id: name.to_owned(), at_leader: false }, get).await?;
    Ok(if job.task_of.is_some() { name.to_owned() } else { job.id.to_string() })
}

/// The tasks that `12_[1-3]` stands for. Any other id stands for itself.
fn tasks(id: String) -> Vec<String> {
    hostlist::expand(&id).ok().filter(|_| id.contains("_[")).unwrap_or_else(|| vec![id])
}

/// The cluster version. It is 0 if a replica of the first release answers.
pub(super) async fn cluster_version(client: &mut Client) -> Result<u32, CallError> {
    // No queue can have this name, so the list is empty.
    let request = ListJobsRequest { queue: "-".to_owned(), ..ListJobsRequest::default() };
    Ok(client.call(request, list_jobs).await?.cluster_version)
}

/// Refuses a request with new fields until all replicas are upgraded. Until then the leader may be one that drops them.
pub(super) async fn needs_version_3(client: &mut Client, what: &str) -> anyhow::Result<()> {
    anyhow::ensure!(
        Feature::JobControl.is_in(cluster_version(client).await?),
        "the cluster runs an older build, which would ignore a part of {what}; upgrade it first"
    );
    Ok(())
}

/// Several jobs.
#[derive(Debug, Args)]
pub(crate) struct JobIdsArgs {
    /// Job IDs, array tasks such as 12_3 or '12_[1-5]', or names that identify one active job.
    ///
    /// Instead of listing jobs, you can select active jobs with filters such as --me or --state. Filters match only
    /// your own jobs unless you pass --user.
    #[arg(value_name = "JOB")]
    pub(super) ids: Vec<String>,
    /// Filters that select active jobs instead of IDs. Without --user, they match only the caller's jobs.
    #[command(flatten)]
    pub(super) choice: ChoiceArgs,
}

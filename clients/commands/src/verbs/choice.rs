//! Filters jobs by owner, name and state, for all commands that accept multiple jobs.

use clap::Args;
use rowen_api::v1::{GetJobRequest, JobChoice, JobFilter, JobState};
use rowen_client::{CallError, Client};
use rowen_spec::TaskRange;
use rowen_views::has_ended;

use crate::exit::UsageError;

/// Job filters.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Job filters")]
pub(super) struct ChoiceArgs {
    /// Select only your own jobs.
    #[arg(long, conflicts_with = "user")]
    me: bool,
    /// Select only this user's jobs; use the name shown by `rowen whoami`.
    #[arg(short = 'u', long, value_name = "USER", value_parser = rowen_spec::one_name)]
    pub(super) user: Option<String>,
    /// Select only jobs with this name; supports the wildcards * and ?, for example 'sweep-*'.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Select only jobs in these states, for example queued,holding.
    #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = rowen_spec::job_state)]
    state: Vec<JobState>,
    /// Select only the jobs of this tenant or team.
    #[arg(long, visible_alias = "team", value_name = "NAME", value_parser = rowen_spec::one_name)]
    tenant: Option<String>,
    /// Select only jobs in this queue.
    #[arg(long, value_name = "NAME", value_parser = rowen_spec::one_name)]
    queue: Option<String>,
}

/// Job filters of `job set`. That command uses --name and --queue for the new values, so these two filters are renamed.
#[derive(Debug, Args)]
#[command(next_help_heading = "Job filters")]
pub(super) struct SetChoiceArgs {
    /// Select only your own jobs.
    #[arg(long, conflicts_with = "user")]
    me: bool,
    /// Select only this user's jobs; use the name shown by `rowen whoami`.
    #[arg(short = 'u', long, value_name = "USER", value_parser = rowen_spec::one_name)]
    user: Option<String>,
    /// Select only jobs with this name; supports the wildcards * and ?, for example 'sweep-*'.
    #[arg(long, value_name = "NAME")]
    named: Option<String>,
    /// Select only jobs in these states, for example queued,holding.
    #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = rowen_spec::job_state)]
    state: Vec<JobState>,
    /// Select only the jobs of this tenant or team.
    #[arg(long, visible_alias = "team", value_name = "NAME", value_parser = rowen_spec::one_name)]
    tenant: Option<String>,
    /// Select only jobs in this queue.
    #[arg(long, value_name = "NAME", value_parser = rowen_spec::one_name)]
    in_queue: Option<String>,
}

impl From<SetChoiceArgs> for ChoiceArgs {
    fn from(args: SetChoiceArgs) -> ChoiceArgs {
        let SetChoiceArgs { me, user, named, state, tenant, in_queue } = args;
        ChoiceArgs { me, user, name: named, state, tenant, queue: in_queue }
    }
}

impl ChoiceArgs {
    /// Whether nothing was said.
    fn is_empty(&self) -> bool {
        self.choice() == JobChoice::default() && self.tenant().is_empty() && self.queue().is_empty()
    }

    pub(super) fn tenant(&self) -> String {
        self.tenant.clone().unwrap_or_default()
    }

    pub(super) fn queue(&self) -> String {
        self.queue.clone().unwrap_or_default()
    }

    pub(super) fn choice(&self) -> JobChoice {
        JobChoice {
            name_match: 0,
            mine: self.me,
            user: self.user.clone().unwrap_or_default(),
            name: self.name.clone().unwrap_or_default(),
            states: self.state.iter().map(|state| (*state).into()).collect(),
            ids: Vec::new(),
        }
    }

    /// Whether a state is named in which a job has ended.
    pub(super) fn has_ended_state(&self) -> bool {
        self.state.iter().any(|state| has_ended(*state))
    }
}

/// The id of the job with this name. A request that gives or takes away that name must use the id: if it is sent again, the
/// name means something else.
pub(super) async fn id_of(client: &mut Client, name: &str) -> Result<String, CallError> {
    let job = client.get_job(GetJobRequest { id: name.to_owned(), at_leader: false }).await?;
    Ok(if job.task_of.is_some() { name.to_owned() } else { job.id.to_string() })
}

/// Replaces each range such as `12_[1-5]` with the tasks that the array has in that range.
pub(super) async fn expand_ranges(
    client: &mut Client,
    ids: Vec<String>,
) -> anyhow::Result<Vec<String>> {
    let mut all = Vec::new();
    for id in ids {
        let Some(range) = TaskRange::parse(&id) else {
            let names = rowen_spec::expand_tasks(id.clone());
            let is_array = id.split_once("_[").is_some_and(|(job, _)| job.parse::<u64>().is_ok());
            anyhow::ensure!(
                !is_array || names != [id.as_str()],
                "{id:?} is not a valid range of array tasks; specify at most 100,000 indexes in ascending \
                 ranges, such as 12_[0-40:20,55]"
            );
            all.extend(names);
            continue;
        };
        let existing = match client
            .get_job(GetJobRequest { id: range.array.to_string(), at_leader: false })
            .await
        {
            Ok(job) => job.spec.unwrap_or_default().array,
            // The change itself reports a job that does not exist.
            Err(CallError::Refused { .. }) => String::new(),
            Err(error) => return Err(error.into()),
        };
        all.extend(range.tasks(&existing));
    }
    Ok(all)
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

/// The jobs that a command changes.
#[derive(Clone, Debug)]
pub(super) enum Selection {
    /// Job IDs, array tasks or job names.
    Named(Vec<String>),
    /// The active jobs that match a filter.
    Filter(JobFilter),
}

impl JobIdsArgs {
    /// Returns the selected jobs. A filter matches only the caller's jobs unless it names a user.
    pub(super) fn selection(self) -> Result<Selection, UsageError> {
        let JobIdsArgs { ids, choice } = self;
        let usage = |text: &str| Err(UsageError(text.to_owned()));
        match (ids.is_empty(), choice.is_empty()) {
            (false, true) => Ok(Selection::Named(ids)),
            (true, false) => Ok(Selection::Filter(JobFilter {
                choice: Some(JobChoice { mine: choice.user.is_none(), ..choice.choice() }),
                tenant: choice.tenant(),
                queue: choice.queue(),
            })),
            (true, true) => usage("specify a job, or select jobs with a filter such as --me"),
            (false, false) => usage("specify either jobs or filters, not both"),
        }
    }
}

//! `queue set`, `list`, `show`, `limits` and `remove`: manage queues. Without a subcommand, `queue` lists jobs.

use anyhow::Context as _;
use clap::{Args, FromArgMatches, Subcommand};
use rowen_api::v1::{
    ListLimitsRequest, ListQueuesRequest, Queue, QueueSpec, RemoveQueueRequest, SetQueueRequest,
    SetQueueResponse,
};
use rowen_client::Client;
use rowen_spec::requests::QueueRequest;
use rowen_terminal::note;
use rowen_views::{LimitListView, LimitUsageView, QueueChangedView, QueueListView};

use super::job::JobListArgs;
use super::session::{Session, WatchArgs};
use super::settings::Subject;
use crate::exit::Outcome;
use crate::output::queue;

/// `queue`: lists jobs, or runs a queue subcommand.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct QueueArgs {
    #[command(subcommand)]
    pub(crate) verb: Option<QueueVerb>,
    #[command(flatten)]
    pub(crate) jobs: JobListArgs,
}

/// Subcommands of `rowen queue`.
#[derive(Debug, Subcommand)]
pub(crate) enum QueueVerb {
    /// List queues with their GPU quotas, current allocation and past usage.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen queue list")]
    List(WatchArgs),
    /// Show a queue's settings, including the limits and defaults that it inherits.
    #[command(after_help = "Example:\n  rowen queue show research")]
    Show(QueueNameArgs),
    /// Show the limits on jobs and GPU-hours, and what is left of them.
    ///
    /// By default, this shows your own limits and those that all users share, in the queues and in your teams.
    #[command(after_help = "Example:\n  rowen queue limits research --user alice")]
    Limits(QueueLimitsArgs),
    /// Create a queue, or change an existing queue.
    ///
    /// The defaults apply to new queues. For an existing queue, settings that you omit keep their current values.
    #[command(after_help = "Example:\n  rowen queue set research --guarantee 64 --limit 128")]
    Set(Box<QueueSetArgs>),
    /// Remove a queue that has no jobs.
    #[command(visible_alias = "rm", after_help = "Example:\n  rowen queue remove research")]
    Remove(QueueNameArgs),
}

/// One queue.
#[derive(Debug, Args)]
pub(crate) struct QueueNameArgs {
    /// Name of the queue.
    #[arg(value_name = "QUEUE")]
    name: String,
}

/// `queue limits`.
#[derive(Debug, Args)]
pub(crate) struct QueueLimitsArgs {
    /// Show only the limits that apply to this queue's jobs [default: all queues]
    #[arg(value_name = "QUEUE")]
    name: Option<String>,
    /// Show this user instead of you.
    #[arg(long, value_name = "[TENANT/]NAME", value_parser = rowen_spec::one_name)]
    user: Option<String>,
    /// Show all users that have active jobs, usage or their own limits.
    #[arg(long, conflicts_with = "user")]
    all_users: bool,
}

/// `queue set`.
#[derive(Debug, Args)]
pub(crate) struct QueueSetArgs {
    /// Name of the queue.
    #[arg(value_name = "QUEUE")]
    pub(super) name: String,
    #[command(flatten)]
    settings: QueueRequest,
}

/// Parses the words after a command such as `rowen queue set`. An error is one line, without the usage text.
pub(super) fn parse_words<A: Args + FromArgMatches>(words: Vec<String>) -> anyhow::Result<A> {
    let matches =
        A::augment_args(clap::Command::new("set").no_binary_name(true)).try_get_matches_from(words);
    matches.and_then(|matches| A::from_arg_matches(&matches)).map_err(|error| {
        let text = error.to_string();
        let line = text.lines().next().unwrap_or_default();
        anyhow::anyhow!("{}", line.trim_start_matches("error: "))
    })
}

/// `queue …`.
pub(super) async fn run(session: &mut Session, verb: QueueVerb) -> Outcome {
    match verb {
        QueueVerb::List(args) => list(session, args).await,
        QueueVerb::Show(args) => show(session, args).await,
        QueueVerb::Limits(args) => limits(session, args).await,
        QueueVerb::Set(args) => set(session, *args).await,
        QueueVerb::Remove(args) => remove(session, args).await,
    }
}

async fn list(session: &mut Session, args: WatchArgs) -> Outcome {
    let style = session.out.style();
    let fetch = async |client: &mut Client| {
        Ok(QueueListView::new(&client.list_queues(ListQueuesRequest {}).await?))
    };
    session.list(args.watch, fetch, |view| queue::list(view, style)).await
}

async fn show(session: &mut Session, QueueNameArgs { name }: QueueNameArgs) -> Outcome {
    let all = QueueListView::new(&session.client.list_queues(ListQueuesRequest {}).await?);
    let found = all.queues.into_iter().find(|queue| queue.name == name).with_context(|| {
        format!("there is no queue {name}; run `rowen queue list` to list the queues")
    })?;
    let colour = session.out.colour;
    session.print(&found, |view| queue::show(view, colour))
}

async fn limits(session: &mut Session, args: QueueLimitsArgs) -> Outcome {
    let mine = args.user.is_none() && !args.all_users;
    let (queue, user) = (args.name.unwrap_or_default(), args.user.unwrap_or_default());
    let all = LimitListView::new(
        &session.client.list_limits(ListLimitsRequest { queue, user, mine }).await?,
    );
    let style = session.out.style();
    let done = session.print(&all, |view| queue::limits(view, style));
    let warnings = all.rows().filter(|_| !args.all_users).filter_map(LimitUsageView::warning);
    warnings.for_each(|warning| note(&format!("warning: {warning}")));
    done
}

/// What is not said stays as it is.
async fn set(session: &mut Session, args: QueueSetArgs) -> Outcome {
    let known = session.client.list_queues(ListQueuesRequest {}).await?.queues;
    let specs = known.into_iter().filter_map(|Queue { spec, .. }| spec);
    let before = specs.into_iter().find(|spec| spec.name == args.name);
    let new = before.is_none();
    let spec = changed(before.unwrap_or_default(), &args);
    let name = args.name.as_str();
    let old = Subject::Queue(name.to_owned()).before(session).await;
    let request = SetQueueRequest { request: None, spec: Some(spec) };
    let SetQueueResponse { index, warnings } = session.client.set_queue(request).await?;
    warnings
        .iter()
        .map(String::as_str)
        .chain(args.settings.warnings())
        .for_each(|warning| note(&format!("warning: {warning}")));
    let done = if new { "Added" } else { "Changed" };
    session.done(&QueueChangedView::new(name, index), &format!("{done} queue {name}."))?;
    old.print(session).await
}

/// The settings of a queue after `queue set`.
pub(super) fn changed(spec: QueueSpec, args: &QueueSetArgs) -> QueueSpec {
    args.settings.clone().apply(&args.name, spec)
}

async fn remove(session: &mut Session, QueueNameArgs { name }: QueueNameArgs) -> Outcome {
    let request = RemoveQueueRequest { request: None, name: name.clone() };
    let index = session.client.remove_queue(request).await?.index;
    session.done(&QueueChangedView::new(&name, index), &format!("Removed queue {name}."))
}

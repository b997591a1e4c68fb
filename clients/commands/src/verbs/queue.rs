//! `queue set`, `list`, `show` and `remove`: manage queues. Without a subcommand, `queue` lists jobs.

use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, FromArgMatches as _, Subcommand};
use rowen_api::v1::{
    GuaranteedShape, ListQueuesRequest, Queue, QueueSpec, Quota, RemoveQueueRequest,
    SetQueueRequest,
};
use rowen_client::Client;
use rowen_state::JobOrder;
use rowen_views::{QueueChangedView, QueueListView};

use super::job::JobListArgs;
use super::queue_policy::{PolicyArgs, check_support};
use super::session::{Session, WatchArgs};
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

/// `queue set`.
#[derive(Debug, Args)]
pub(crate) struct QueueSetArgs {
    /// Name of the queue.
    #[arg(value_name = "QUEUE")]
    pub(super) name: String,
    /// Parent queue, or `none` [default: none]
    #[arg(long, value_name = "QUEUE")]
    parent: Option<String>,
    /// Accept only this tenant's jobs, or `none` for no restriction [default: none]
    ///
    /// A queue without a tenant inherits its parent's tenant.
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// Run the queue's jobs only on nodes with these labels, or `none` for all nodes [default: none]
    ///
    /// For example, site=fra matches one value, zone=a|b matches either value, and ssd matches any value.
    #[arg(long, value_name = "LABEL[=VALUE|…]", value_delimiter = ',')]
    nodes: Vec<String>,
    /// Number of GPUs guaranteed to the queue's jobs [default: 0]
    #[arg(long, value_name = "GPUS")]
    guarantee: Option<u64>,
    /// Whole topology domains guaranteed to the queue's jobs, or `none` [default: none]
    ///
    /// For example: 2xnvlink, 1xblock, or 1xblock:16 for 16 nodes in one block. The list replaces all previously
    /// guaranteed shapes.
    #[arg(long, value_name = "COUNTxLEVEL[:NODES]|none", value_delimiter = ',')]
    guarantee_shape: Vec<ShapeArg>,
    /// Maximum number of GPUs that the queue's jobs may use, or `none` [default: none]
    #[arg(long, value_name = "GPUS|none")]
    limit: Option<Gpus>,
    /// Guarantee and limit for one GPU model, for example H100=64:128 (repeatable).
    ///
    /// Use H100=0:none to remove both.
    #[arg(long, value_name = "MODEL=GPUS:GPUS")]
    model: Vec<ModelQuota>,
    /// Number of unused guaranteed GPUs that other queues may borrow, or `all` [default: all]
    #[arg(long, value_name = "GPUS|all")]
    lend: Option<Gpus>,
    /// Fair-share weight for GPUs that are not guaranteed to any queue [default: 1]
    #[arg(long, value_name = "N")]
    weight: Option<u32>,
    /// Scheduling order of jobs with equal priority [default: fifo]
    ///
    /// `fifo` starts the earliest submitted job first. `shortest` starts the job with the least remaining GPU time
    /// first, estimated from time limits and the run times of earlier jobs.
    #[arg(long, value_name = "fifo|shortest")]
    order: Option<JobOrder>,
    /// Whether jobs may preempt other jobs in this queue [default: false]
    ///
    /// A job may preempt jobs of lower priority. With `--order shortest`, it may also preempt longer jobs of equal
    /// priority that write checkpoints.
    #[arg(long, value_name = "true|false")]
    preempts: Option<bool>,
    /// Highest priority that users may set, or `none`; operators may exceed it [default: none]
    #[arg(long, value_name = "0-1000|none")]
    max_priority: Option<Gpus>,
    /// Maximum number of GPUs per user in this queue, or `none` [default: none]
    #[arg(long, value_name = "GPUS|none")]
    user_limit: Option<Gpus>,
    /// Minimum time that a job runs before another job may preempt it [default: 0s]
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    min_run: Option<Duration>,
    /// Longest `--tolerance` that a job may request [default: 0s]
    ///
    /// A tolerance delays the release of a job's GPUs on an unreachable node, and therefore other queues' guarantees.
    #[arg(long, value_name = "TIME", value_parser = rowen_spec::duration)]
    max_tolerance: Option<Duration>,
    /// Value of a GPU-hour of the queue's extra replicas in dollars, or `none` [default: the parent's value, or 2]
    ///
    /// An extra replica takes idle GPUs from fillers with a lower value, and yields them to fillers with a higher one.
    #[arg(long, value_name = "DOLLARS", value_parser = rowen_spec::replica_value)]
    replica_value: Option<rowen_api::v1::ReplicaValue>,
    #[command(flatten)]
    policy: PolicyArgs,
}

impl QueueSetArgs {
    /// Parses the words after `rowen queue set`. An error is one line, without the usage text.
    pub(super) fn parse(words: Vec<String>) -> anyhow::Result<QueueSetArgs> {
        let command = clap::Command::new("queue set").no_binary_name(true);
        let matches = QueueSetArgs::augment_args(command).try_get_matches_from(words);
        matches.and_then(|matches| QueueSetArgs::from_arg_matches(&matches)).map_err(|error| {
            let text = error.to_string();
            let line = text.lines().next().unwrap_or_default();
            anyhow::anyhow!("{}", line.trim_start_matches("error: "))
        })
    }
}

/// So many GPUs, or no bound.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gpus(pub(crate) Option<u64>);

impl std::str::FromStr for Gpus {
    type Err = String;

    fn from_str(text: &str) -> Result<Gpus, String> {
        match text {
            "none" | "all" => Ok(Gpus(None)),
            text => match text.parse() {
                Ok(gpus) => Ok(Gpus(Some(gpus))),
                Err(_) => Err(format!(
                    "{text:?} is not a number of GPUs; use a number such as 64, `none` or `all`"
                )),
            },
        }
    }
}

/// `COUNTxLEVEL[:NODES]`; `None`: no shape.
#[derive(Clone, Debug)]
pub(crate) struct ShapeArg(pub(crate) Option<GuaranteedShape>);

impl std::str::FromStr for ShapeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<ShapeArg, String> {
        rowen_spec::shape(text).map(ShapeArg)
    }
}

/// `MODEL=GUARANTEE:LIMIT`.
#[derive(Clone, Debug)]
pub(crate) struct ModelQuota {
    name: String,
    guarantee: u64,
    limit: Gpus,
}

impl std::str::FromStr for ModelQuota {
    type Err = String;

    fn from_str(text: &str) -> Result<ModelQuota, String> {
        let wrong = || format!("{text:?} is not MODEL=GUARANTEE:LIMIT, as in H100=64:128");
        let (name, quota) = text.rsplit_once('=').ok_or_else(wrong)?;
        let (guarantee, limit) = quota.split_once(':').ok_or_else(wrong)?;
        let guarantee = guarantee.parse().map_err(|_| wrong())?;
        Ok(ModelQuota { name: name.to_owned(), guarantee, limit: limit.parse()? })
    }
}

/// `queue …`.
pub(super) async fn run(session: &mut Session, verb: QueueVerb) -> Outcome {
    match verb {
        QueueVerb::List(args) => list(session, args).await,
        QueueVerb::Show(args) => show(session, args).await,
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

/// What is not said stays as it is.
async fn set(session: &mut Session, args: QueueSetArgs) -> Outcome {
    let known = session.client.list_queues(ListQueuesRequest {}).await?.queues;
    let specs = known.into_iter().filter_map(|Queue { spec, .. }| spec);
    let before = specs.into_iter().find(|spec| spec.name == args.name);
    let new = before.is_none();
    let spec = changed(before.unwrap_or_default(), &args);
    check_support(&mut session.client, std::slice::from_ref(&spec)).await?;
    let name = args.name.as_str();
    let request = SetQueueRequest { request: None, spec: Some(spec) };
    let index = session.client.set_queue(request).await?.index;
    let done = if new { "Added" } else { "Changed" };
    session.done(&QueueChangedView::new(name, index), &format!("{done} queue {name}."))
}

/// What the settings of a queue become.
pub(super) fn changed(mut spec: QueueSpec, args: &QueueSetArgs) -> QueueSpec {
    spec.name.clone_from(&args.name);
    if let Some(parent) = &args.parent {
        spec.parent = if parent == "none" { String::new() } else { parent.clone() };
    }
    if let Some(tenant) = &args.tenant {
        spec.tenant = if tenant == "none" { String::new() } else { tenant.clone() };
    }
    if !args.nodes.is_empty() {
        let rules = args.nodes.iter().filter(|rule| *rule != "none");
        spec.labels = rules.map(|rule| rowen_spec::label_rule(rule)).collect();
    }
    let quota = spec.quota.get_or_insert_default();
    if let Some(guarantee_gpus) = args.guarantee {
        quota.guarantee_gpus = guarantee_gpus;
    }
    if !args.guarantee_shape.is_empty() {
        spec.shapes = args.guarantee_shape.iter().filter_map(|shape| shape.0.clone()).collect();
    }
    if let Some(limit) = args.limit {
        quota.limit_gpus = limit.0;
    }
    for model in &args.model {
        spec.by_model.retain(|quota| !quota.gpu_model.eq_ignore_ascii_case(&model.name));
        if model.guarantee > 0 || model.limit.0.is_some() {
            spec.by_model.push(Quota {
                gpu_model: model.name.clone(),
                guarantee_gpus: model.guarantee,
                limit_gpus: model.limit.0,
            });
        }
    }
    if let Some(lend) = args.lend {
        spec.lend_gpus = lend.0;
    }
    if let Some(weight) = args.weight {
        spec.weight = weight;
    }
    if let Some(order) = args.order {
        spec.order = order.as_str().to_owned();
    }
    if let Some(preempts) = args.preempts {
        spec.preempts = preempts;
    }
    if let Some(most) = args.max_priority {
        spec.max_priority = most.0.map(|most| most.try_into().unwrap_or(u32::MAX));
    }
    if let Some(limit) = args.user_limit {
        spec.user_limit_gpus = limit.0;
    }
    spec.replica_value = args.replica_value.or(spec.replica_value);
    if let Some(limit) = args.max_tolerance {
        spec.max_tolerance_ms = Some(limit.as_millis() as u64);
    }
    if let Some(min_run) = args.min_run {
        spec.min_run_ms = min_run.as_millis() as u64;
    }
    spec.policy = Some(args.policy.apply(spec.policy.take().unwrap_or_default()));
    spec
}

async fn remove(session: &mut Session, QueueNameArgs { name }: QueueNameArgs) -> Outcome {
    let request = RemoveQueueRequest { request: None, name: name.clone() };
    let index = session.client.remove_queue(request).await?.index;
    session.done(&QueueChangedView::new(&name, index), &format!("Removed queue {name}."))
}

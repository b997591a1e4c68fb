//! The `filler` subcommands: `deploy`, `promote`, `rollback`, `restart`, `scale`, `validate`, `list`, `show`, `story`,
//! `logs`, `drain` and `remove`.

use clap::{Args, Subcommand};
use rowen_api::v1::{
    ChangeFillerRequest, DeployFillerRequest, DrainFillerRequest, FillerSpec, GetFillerRequest,
    ListFillersRequest, ListModelsRequest, ReadFillerStoryRequest, ReadInstanceLogsRequest,
    RemoveFillerRequest,
    change_filler_request::{Change, Promote, Restart, Rollback, Scale},
};
use rowen_client::{Client, now_ms};
use rowen_spec::{FillerFile, Kind, Source};
use rowen_state::model::Feature;
use rowen_terminal::note;
use rowen_views::{FillerChangedView, FillerListView, FillerSpecView, FillerView};

use super::endpoints::{self, EndpointsArgs};
use super::file::{FileArgs, ValidateArgs, check_each};
use super::logs::{self, Log, LogPart};
use super::schema;
use super::session::{Session, WatchArgs, client};
use super::settings::Subject;
use crate::exit::Outcome;
use crate::global::GlobalArgs;
use crate::output::Output;
use crate::output::filler;

/// Subcommands of `rowen filler`.
#[derive(Debug, Subcommand)]
pub(crate) enum FillerVerb {
    /// Create a filler from a file, or update the filler with the same name.
    #[command(after_help = "Example:\n  rowen filler deploy chat.yaml")]
    Deploy(DeployArgs),
    /// Roll out the canary's revision to all instances.
    #[command(after_help = "Example:\n  rowen filler promote chat")]
    Promote(FillerNameArgs),
    /// Roll back to the last revision that served, keeping the current instance counts.
    #[command(after_help = "Example:\n  rowen filler rollback chat")]
    Rollback(FillerNameArgs),
    /// Replace all of a filler's instances with a rolling update.
    ///
    /// Use this command after you change a secret or a cached file, or when a container image changes under the same tag.
    #[command(after_help = "Example:\n  rowen filler restart chat")]
    Restart(FillerNameArgs),
    /// Change a filler's instance limits without restarting any instance.
    #[command(after_help = "Example:\n  rowen filler scale chat 8 --min 2")]
    Scale(ScaleArgs),
    /// Print a filler's ready endpoints, or maintain an endpoint file for nginx, Envoy or llm-d.
    #[command(
        after_help = "Example:\n  rowen filler endpoints chat --for nginx --file chat.conf --watch"
    )]
    Endpoints(EndpointsArgs),
    /// Show the event history of a filler and its instances, including who requested each change.
    #[command(after_help = "Example:\n  rowen filler story chat --since 1h")]
    Story(StoryArgs),
    /// Validate a filler file without a cluster.
    #[command(after_help = "Example:\n  rowen filler validate chat.yaml")]
    Validate(ValidateArgs),
    /// List fillers.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen filler list")]
    List(WatchArgs),
    /// Show a filler and its instances.
    #[command(after_help = "Example:\n  rowen filler show chat")]
    Show(FillerNameArgs),
    /// Print the logs of a filler's running instances, or of one stopped instance.
    #[command(after_help = "Example:\n  rowen filler logs chat --follow")]
    Logs(InstanceLogsArgs),
    /// Stop a filler's instances until the filler is deployed again.
    ///
    /// Each instance receives its grace period.
    #[command(after_help = "Example:\n  rowen filler drain chat")]
    Drain(FillerNameArgs),
    /// Drain and remove a filler.
    #[command(visible_alias = "rm", after_help = "Example:\n  rowen filler remove chat")]
    Remove(FillerNameArgs),
    /// Print the JSON Schema of filler files.
    #[command(after_help = "Example:\n  rowen filler schema")]
    Schema,
}

/// `filler deploy`.
#[derive(Debug, Args)]
pub(crate) struct DeployArgs {
    /// The file.
    #[command(flatten)]
    file: FileArgs,
    /// Override a key in the file, for example --set instances.max=4 (repeatable).
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Start one additional instance with the new revision, then wait for `filler promote` or `filler rollback`.
    #[arg(long)]
    canary: bool,
}

/// `filler scale`.
#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    /// Name of the filler.
    #[arg(value_name = "FILLER")]
    name: String,
    /// Maximum number of instances.
    ///
    /// To stop all instances, use `filler drain`.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max: u32,
    /// Minimum number of instances [default: the current minimum capped at the new maximum]
    #[arg(long, value_name = "N")]
    min: Option<u32>,
}

/// `filler story`.
#[derive(Debug, Args)]
pub(crate) struct StoryArgs {
    /// Name of the filler.
    #[arg(value_name = "FILLER")]
    name: String,
    /// Show only the events of this instance.
    #[arg(short = 'i', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    instance: Option<u64>,
    /// Show only events within this period, for example 1h.
    #[arg(long, value_name = "DURATION", value_parser = rowen_spec::duration)]
    since: Option<std::time::Duration>,
    /// Number of most recent events to show.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
}

/// `filler logs`.
#[derive(Debug, Args)]
pub(crate) struct InstanceLogsArgs {
    /// Name of the filler.
    #[arg(value_name = "FILLER")]
    name: String,
    /// Print only the log of this instance.
    #[arg(short = 'i', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    instance: Option<u64>,
    /// Print the log of this worker [default: the worker that failed, or 0]
    #[arg(long, value_name = "N")]
    worker: Option<u32>,
    /// Stream the logs until the instances stop.
    #[arg(short = 'f', long)]
    follow: bool,
    #[command(flatten)]
    part: LogPart,
}

/// One filler.
#[derive(Debug, Args)]
pub(crate) struct FillerNameArgs {
    /// Name of the filler.
    #[arg(value_name = "FILLER")]
    name: String,
}

/// `filler …`.
pub(super) fn run(global: &GlobalArgs, verb: FillerVerb) -> Outcome {
    match verb {
        FillerVerb::Deploy(args) => client(global, async |s| deploy(s, args).await),
        FillerVerb::Promote(args) => client(global, async |s| {
            change(s, &args.name, Change::Promote(Promote {}), "Promoted").await
        }),
        FillerVerb::Rollback(args) => client(global, async |s| {
            change(s, &args.name, Change::Rollback(Rollback {}), "Rolled back").await
        }),
        FillerVerb::Restart(args) => client(global, async |s| {
            change(s, &args.name, Change::Restart(Restart {}), "Restarting").await
        }),
        FillerVerb::Scale(ScaleArgs { name, max, min }) => {
            let scale = Change::Scale(Scale { max_instances: max, min_instances: min });
            client(global, async |s| {
                let before = Subject::Filler(name.clone()).before(s).await;
                change(s, &name, scale, "Scaled").await?;
                before.print(s).await
            })
        }
        FillerVerb::Endpoints(args) => client(global, async |s| endpoints::run(s, args).await),
        FillerVerb::Story(args) => client(global, async |s| story(s, args).await),
        FillerVerb::Validate(args) => validate(Output::new(global.output), &args),
        FillerVerb::List(args) => client(global, async |s| list(s, args).await),
        FillerVerb::Show(args) => client(global, async |s| show(s, args.name).await),
        FillerVerb::Logs(args) => client(global, async |s| read_logs(s, args).await),
        FillerVerb::Drain(args) => client(global, async |s| drain(s, &args.name).await),
        FillerVerb::Remove(args) => client(global, async |s| remove(s, &args.name).await),
        FillerVerb::Schema => schema::print(Kind::Filler),
    }
}

/// Validates a filler file, and prints its warnings.
fn reviewed(source: &Source, cwd: &std::path::Path) -> Result<FillerSpec, rowen_spec::FileError> {
    let spec = FillerFile::spec(source, cwd)?;
    rowen_spec::review_filler(source).iter().for_each(note);
    Ok(spec)
}

/// `filler validate`.
fn validate(out: Output, args: &ValidateArgs) -> Outcome {
    let cwd = std::env::current_dir()?;
    check_each(&args.files, |file| {
        let source = Source::read(file, args.format)?;
        let spec = FillerSpecView::new(&reviewed(&source, &cwd)?);
        Ok(out.emit(&spec, |spec| format!("{file}: ok: {}", filler::shape(spec))))
    })
}

async fn deploy(session: &mut Session, args: DeployArgs) -> Outcome {
    let mut source = Source::read(&args.file.file, args.file.format)?;
    for assignment in &args.set {
        source.set_text(assignment)?;
    }
    let spec = reviewed(&source, &std::env::current_dir()?)?;
    if spec.serve.as_ref().is_some_and(|serve| !serve.teams.is_empty()) {
        super::source::require(&mut session.client, Feature::TeamModels, "serve.teams").await?;
    }
    let name = spec.name.clone();
    let (model, has_secrets) =
        (spec.serve.as_ref().map(|serve| serve.model.clone()), !spec.secrets.is_empty());
    let request = DeployFillerRequest { request: None, spec: Some(spec), canary: args.canary };
    let deployed = session.client.deploy_filler(request).await?;
    deployed.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    if has_secrets {
        warn_of_old_secrets(&mut session.client, &name).await;
    }
    if let Some(model) = model {
        warn_if_unpriced(&mut session.client, &model).await;
    }
    let text = match args.canary {
        true => format!(
            "Deployed a canary of filler {name}. To update all instances, run `rowen filler promote {name}`."
        ),
        false => format!("Deployed filler {name}."),
    };
    session.done(&FillerChangedView::new(&name, deployed.index), &text)
}

/// The deployment has already succeeded, so a failure to read the filler only omits the warning.
async fn warn_of_old_secrets(client: &mut Client, name: &str) {
    let Ok(deployed) = client.get_filler(GetFillerRequest { name: name.to_owned() }).await else {
        return;
    };
    // A rolling update replaces the instances anyway.
    if deployed.stage != "trial"
        && let Some(warning) = filler::outdated_secrets(&FillerView::new(&deployed))
    {
        note(&format!("warning: {warning}"));
    }
}

async fn warn_if_unpriced(client: &mut Client, model: &str) {
    let models = client.list_models(ListModelsRequest {}).await.unwrap_or_default().models;
    if models.iter().any(|one| one.name == model && one.price.is_none() && one.teams.is_empty()) {
        note(&format!(
            "warning: gateways do not serve {model} until it has a price; run \
             `rowen model price {model} --input DOLLARS --output DOLLARS`, or open it to colleagues with `serve.teams`"
        ));
    }
}

async fn change(session: &mut Session, name: &str, change: Change, done: &str) -> Outcome {
    let request =
        ChangeFillerRequest { request: None, name: name.to_owned(), change: Some(change) };
    let changed = session.client.change_filler(request).await?;
    changed.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    session.done(&FillerChangedView::new(name, changed.index), &format!("{done} filler {name}."))
}

async fn story(session: &mut Session, args: StoryArgs) -> Outcome {
    let request = ReadFillerStoryRequest {
        name: args.name,
        instance: args.instance.unwrap_or(0),
        lines: args.limit,
        since_ms: args.since.map_or(0, |since| now_ms().saturating_sub(since.as_millis() as u64)),
    };
    let story = session.client.read_filler_story(request).await?;
    session.print(&story, |story| filler::story(story, session.out.colour))
}

async fn list(session: &mut Session, args: WatchArgs) -> Outcome {
    let style = session.out.style();
    let fetch = async |client: &mut Client| {
        Ok(FillerListView::new(&client.list_fillers(ListFillersRequest::default()).await?))
    };
    session.list(args.watch, fetch, |view| filler::list(view, style)).await
}

async fn show(session: &mut Session, name: String) -> Outcome {
    let request = GetFillerRequest { name };
    let view = FillerView::new(&session.client.get_filler(request).await?);
    session.print(&view, |view| filler::show(view, now_ms(), session.out.colour))
}

async fn read_logs(session: &mut Session, args: InstanceLogsArgs) -> Outcome {
    let sink = args.part.sink(session, args.instance.is_none());
    let request = ReadInstanceLogsRequest {
        name: args.name,
        instance: args.instance.unwrap_or(0),
        follow: args.follow,
        stream: args.part.stream().to_owned(),
        tail_lines: args.part.tail.unwrap_or(0),
        pieces: sink.takes_pieces(),
        gaps: true,
        worker: args.worker,
        since_unix_ms: args.part.since.unwrap_or(0),
    };
    logs::read(session, Log::Filler(request), sink).await
}

async fn drain(session: &mut Session, name: &str) -> Outcome {
    let request = DrainFillerRequest { request: None, name: name.to_owned() };
    let index = session.client.drain_filler(request).await?.index;
    let text = format!("Draining filler {name}: its instances stop after their grace period.");
    session.done(&FillerChangedView::new(name, index), &text)
}

async fn remove(session: &mut Session, name: &str) -> Outcome {
    let request = RemoveFillerRequest { request: None, name: name.to_owned() };
    let index = session.client.remove_filler(request).await?.index;
    let text = format!("Removing filler {name}: it is deleted when its last instance stops.");
    session.done(&FillerChangedView::new(name, index), &text)
}

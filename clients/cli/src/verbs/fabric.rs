//! `fabric show`, `check` and `set`: display, validate and replace the fabric.

use clap::Subcommand;
use rowen_api::v1::{Occupancy, SetFabricRequest, WatchOccupancyRequest};
use rowen_client::{CallError, may_pass};
use rowen_spec::{Kind, Problem, Source, bare_range_notes, read_fabric, read_inventory};
use rowen_terminal::{Printable, note};
use rowen_views::{FabricChangedView, FoundView, OccupancyView};
use tonic::Streaming;

use super::file::{FileArgs, ValidateArgs, check_each};
use super::health::HealthVerb;
use super::import::ImportArgs;
use super::session::{Session, WatchArgs, client};
use super::{health, import, schema};
use crate::exit::Outcome;
use crate::global::GlobalArgs;
use crate::output::fabric::{checked, show as drawn};
use crate::output::{Output, words};

/// Subcommands of `rowen fabric`.
#[derive(Debug, Subcommand)]
pub(crate) enum FabricVerb {
    /// Draw the racks, with one cell per GPU, colored by owner.
    #[command(after_help = "Example:\n  rowen fabric show --watch")]
    Show(WatchArgs),
    /// Validate a fabric file without a cluster.
    #[command(after_help = "Example:\n  rowen fabric check fabric.yaml")]
    Check(ValidateArgs),
    /// Replace the cluster's fabric with the one in a file.
    #[command(after_help = "Example:\n  rowen fabric set fabric.yaml")]
    Set(FileArgs),
    /// Create a fabric file from another system's topology, such as Slurm's topology.conf.
    #[command(
        after_help = "Example:\n  rowen fabric import --from slurm topology.conf --gpus 8 --to fabric.yaml"
    )]
    Import(Box<ImportArgs>),
    /// List faulty GPUs and links, or mark them as faulty or repaired.
    #[command(subcommand, arg_required_else_help = true)]
    Health(HealthVerb),
    /// Print the JSON Schema of fabric files.
    #[command(after_help = "Example:\n  rowen fabric schema")]
    Schema,
}

/// `fabric …`.
pub(super) fn run(global: &GlobalArgs, verb: FabricVerb) -> Outcome {
    let out = Output::new(global.output);
    match verb {
        FabricVerb::Show(args) => client(global, async |s| show(s, args).await),
        FabricVerb::Check(args) => check(out, &args),
        FabricVerb::Set(args) => client(global, async |s| set(s, args).await),
        FabricVerb::Import(args) => import::run(out, &args),
        FabricVerb::Health(verb) => client(global, async |s| health::run(s, verb).await),
        FabricVerb::Schema => schema::print(Kind::Fabric),
    }
}

/// Prints the picture again when the server says that something has changed, not every second.
async fn show(session: &mut Session, args: WatchArgs) -> Outcome {
    let out = session.out;
    let picture = |occupancy: &Occupancy| drawn(occupancy, out.colour);
    loop {
        let mut changes = watch(session).await?;
        loop {
            let occupancy = match changes.message().await {
                Ok(Some(occupancy)) => occupancy,
                Err(status) if !may_pass(&status) => return Err(CallError::from(status).into()),
                _ => break,
            };
            let view = OccupancyView::new(&occupancy);
            if !args.watch {
                return session.print(&view, |_| picture(&occupancy));
            }
            out.redraw(&view, |_| picture(&occupancy))?;
        }
    }
}

async fn watch(session: &mut Session) -> Result<Streaming<Occupancy>, CallError> {
    session.client.watch_occupancy(WatchOccupancyRequest {}).await
}

/// `fabric check`.
fn check(out: Output, args: &ValidateArgs) -> Outcome {
    check_each(&args.files, |file| {
        let source = Source::read(file, args.format)?;
        let inventory = read_inventory(&source)?;
        let found = FoundView::new(&inventory)
            .map_err(|e| source.error(vec![Problem::new("", e.to_string())]))?;
        if let Ok(record) = inventory.expand() {
            bare_range_notes(file, &record).iter().for_each(note);
        }
        Ok(out.emit(&found, |found| checked(found, file, out.style().wide)))
    })
}

async fn set(session: &mut Session, args: FileArgs) -> Outcome {
    let (record, notes) = read_fabric(&Source::read(&args.file, args.format)?)?;
    notes.iter().for_each(note);
    let request = SetFabricRequest {
        request: None,
        fabric: Some(rowen_server::convert::fabric_to_proto(&record)),
    };
    let answer = session.client.set_fabric(request).await?;
    let view = FabricChangedView { index: answer.index, irregularities: answer.irregularities };
    session.print(&view, |view| {
        let nodes = words::count(record.nodes.len() as u64, "node");
        let irregular = view.irregularities.iter().map(|one| format!("irregular: {one}"));
        Printable::lines([format!("The fabric now has {nodes}.")].into_iter().chain(irregular))
    })
}

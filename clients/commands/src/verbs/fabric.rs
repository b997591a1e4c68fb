//! The `fabric` subcommands: display, export, validate, compare and replace the fabric.

use std::process::ExitCode;

use clap::Subcommand;
use rowen_api::v1::{GetFabricRequest, Occupancy, SetFabricRequest, WatchOccupancyRequest};
use rowen_client::{CallError, may_pass};
use rowen_server::convert::{fabric_from_proto, fabric_to_proto};
use rowen_spec::{Kind, Problem, Source, bare_range_notes, read_fabric, read_inventory};
use rowen_terminal::{Printable, note};
use rowen_topology::{FabricRecord, Inventory, hostlist};
use rowen_views::{FabricChangedView, FabricDiffView, FoundView, OccupancyView};
use tonic::{Status, Streaming, metadata::MetadataValue};

use super::file::{FileArgs, ValidateArgs, check_each};
use super::health::HealthVerb;
use super::import::ImportArgs;
use super::session::{Session, WatchArgs, client};
use super::{health, import, schema};
use crate::exit::{CONFLICT, Outcome};
use crate::global::GlobalArgs;
use crate::output::fabric::{checked, show as drawn};
use crate::output::{Output, fabric_diff, words};

/// Subcommands of `rowen fabric`.
#[derive(Debug, Subcommand)]
pub(crate) enum FabricVerb {
    /// Draw the racks, with one cell per GPU, colored by owner.
    #[command(after_help = "Example:\n  rowen fabric show --watch")]
    Show(WatchArgs),
    /// Validate a fabric file without a cluster.
    #[command(after_help = "Example:\n  rowen fabric check fabric.yaml")]
    Check(ValidateArgs),
    /// Print the cluster's fabric as a file that `fabric set` accepts.
    #[command(after_help = "Example:\n  rowen fabric get")]
    Get,
    /// Show the changes that `fabric set` would make.
    #[command(after_help = "Example:\n  rowen fabric diff fabric.yaml")]
    Diff {
        #[command(flatten)]
        file: FileArgs,
        /// Exit with code 5 if there are differences.
        #[arg(long)]
        exit_code: bool,
    },
    /// Replace the cluster's fabric with the one in a file.
    #[command(after_help = "Example:\n  rowen fabric set fabric.yaml")]
    Set {
        #[command(flatten)]
        file: FileArgs,
        /// Remove the nodes that the file omits, and replace those whose GPU model or count differs.
        ///
        /// The cluster forgets the faults and drains of these nodes, and can no longer read their logs.
        #[arg(long)]
        remove_nodes: bool,
    },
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
        FabricVerb::Get => client(global, get),
        FabricVerb::Diff { file, exit_code } => {
            client(global, async |s| diff(s, &file, exit_code).await)
        }
        FabricVerb::Set { file, remove_nodes } => {
            client(global, async |s| set(s, &file, remove_nodes).await)
        }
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

async fn current(session: &mut Session) -> anyhow::Result<FabricRecord> {
    let answer = session.client.get_fabric(GetFabricRequest {}).await?;
    Ok(fabric_from_proto(answer.fabric.unwrap_or_default())?)
}

async fn get(session: &mut Session) -> Outcome {
    let inventory = Inventory::from_record(&current(session).await?);
    let yaml = serde_saphyr::to_string(&inventory)?;
    session.print(&inventory, |_| Printable::document(&yaml))
}

/// Reads a fabric file, and compares the cluster's fabric with it.
async fn compare(
    session: &mut Session,
    args: &FileArgs,
) -> anyhow::Result<(FabricRecord, FabricDiffView)> {
    let (record, notes) = read_fabric(&Source::read(&args.file, args.format)?)?;
    notes.iter().for_each(note);
    let mut current = current(session).await?;
    // A file need not list the guests, which come and go.
    let nodes = session.client.list_nodes(rowen_api::v1::ListNodesRequest {}).await?.nodes;
    let mut unlisted: std::collections::BTreeSet<_> =
        nodes.iter().filter(|node| node.guest).map(|node| &node.name).collect();
    record.nodes.iter().for_each(|node| _ = unlisted.remove(&node.name));
    current.nodes.retain(|node| !unlisted.contains(&node.name));
    let diff = FabricDiffView::new(&current, &record);
    Ok((record, diff))
}

async fn diff(session: &mut Session, args: &FileArgs, exit_code: bool) -> Outcome {
    let (_, diff) = compare(session, args).await?;
    let done = session.print(&diff, fabric_diff::show)?;
    Ok(if exit_code && !diff.changes.is_empty() { ExitCode::from(CONFLICT) } else { done })
}

async fn set(session: &mut Session, args: &FileArgs, remove_nodes: bool) -> Outcome {
    let (record, diff) = compare(session, args).await?;
    let lost = [("remove", ""), ("replace", " (to add them again with different GPUs)")]
        .into_iter()
        .filter_map(|(action, why)| {
            let nodes = diff.nodes(action);
            (!nodes.is_empty()).then(|| hostlist::compress(&nodes) + why)
        });
    let lost = lost.collect::<Vec<_>>().join(" and ");
    if !lost.is_empty() && !remove_nodes {
        let mut status = Status::failed_precondition(format!(
            "{} would remove the nodes {lost}, including their faults and drains; start from `rowen fabric get`, or \
             add --remove-nodes",
            args.file
        ));
        status
            .metadata_mut()
            .insert(rowen_api::REASON_KEY, MetadataValue::from_static("node_omitted"));
        return Err(CallError::from(status).into());
    }
    let fabric = Some(fabric_to_proto(&record));
    let request = SetFabricRequest { request: None, fabric, keep_nodes: !remove_nodes };
    let answer = session.client.set_fabric(request).await?;
    let view = FabricChangedView { index: answer.index, irregularities: answer.irregularities };
    session.print(&view, |view| {
        let nodes = words::count(record.nodes.len() as u64, "node");
        let irregular = view.irregularities.iter().map(|one| format!("irregular: {one}"));
        let removed = (!lost.is_empty()).then(|| format!("Removed {lost}."));
        Printable::lines(
            [format!("The fabric now has {nodes}.")].into_iter().chain(removed).chain(irregular),
        )
    })
}

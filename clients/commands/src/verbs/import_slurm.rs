//! `import slurm`: creates nodes, queues and teams from a Slurm configuration. `rowen_spec` performs the conversion.
//!
//! The command only adds and updates. It never removes anything, so it is safe to repeat after a failure.

mod teams;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result};
use clap::{Args, Subcommand};
use rowen_api::v1::{
    GetFabricRequest, LabelRule, ListQueuesRequest, QueueSpec, SetFabricRequest, SetQueueRequest,
};
use rowen_client::Client;
use rowen_server::convert::{fabric_from_proto, fabric_to_proto, queue_spec_from_proto};
use rowen_spec::{
    AccountsAs, CLOSED_LABEL, Site, SiteFiles, SiteQueue, convert_site, merge_fabric,
};
use rowen_topology::{FabricRecord, Inventory, import::MAX_BYTES};
use rowen_views::{
    FoundView, ImportedQueueView, ImportedTeamView, ImportedTenantView, SlurmImportView,
};

use super::queue::{QueueSetArgs, changed, parse_words};
use super::session::client;
use crate::exit::{DONE, Outcome};
use crate::global::GlobalArgs;
use crate::output::{Output, slurm_import};

const DEFAULT_QUEUE: &str = "default";

/// Queues by name.
type Specs = BTreeMap<String, QueueSpec>;

/// Subcommands of `rowen import`.
#[derive(Debug, Subcommand)]
pub(crate) enum ImportVerb {
    /// Create nodes, queues and teams from slurm.conf and Slurm's accounting database.
    ///
    /// Partitions become queues, features become node labels, and accounts become teams. The command lists every setting
    /// that has no counterpart. It removes nothing, and lists the existing limits and members that the files do not have.
    /// Existing nodes only gain labels.
    #[command(after_help = "Example:\n  rowen import slurm slurm.conf accounts.cfg --dry-run")]
    Slurm(SlurmArgs),
}

/// `import slurm`.
#[derive(Debug, Args)]
pub(crate) struct SlurmArgs {
    /// Path of slurm.conf; the topology file in its directory is also read if Slurm uses it.
    #[arg(value_name = "SLURM_CONF")]
    conf: PathBuf,
    /// File written by `sacctmgr dump`, for accounts, shares and limits.
    #[arg(value_name = "SACCTMGR_DUMP")]
    dump: Option<PathBuf>,
    /// Import only these partitions and their nodes [default: all]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    partition: Vec<String>,
    /// Convert the accounts to teams even if they are tenants in this cluster, and list the tokens to replace.
    #[arg(long, requires = "dump")]
    teams: bool,
    /// Print the result for a new cluster, without contacting one.
    #[arg(long)]
    dry_run: bool,
    /// Also write the imported nodes to a fabric file.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
}

/// `import …`.
pub(super) fn run(global: &GlobalArgs, ImportVerb::Slurm(args): ImportVerb) -> Outcome {
    let read = |path: &Path| {
        rowen_text::read(&path.to_string_lossy(), MAX_BYTES as u64).map(rowen_text::without_fences)
    };
    let convert = |accounts| {
        let (conf, dump, partitions) = (&args.conf, args.dump.as_deref(), &args.partition);
        convert_site(SiteFiles { conf, dump, partitions, accounts }, &read)
    };
    let mut site = convert(AccountsAs::Teams)?;
    // A dry run must find the same invalid settings as a real import.
    queue_specs(&site.queues, BTreeMap::new())?;
    teams::check(&site)?;
    let inventory = Inventory::from_record(&site.fabric);
    let preview = view(&site, &inventory, true)?;
    if let Some(path) = &args.to {
        std::fs::write(path, serde_saphyr::to_string(&inventory)?)
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    let out = Output::new(global.output);
    let print = |view: &SlurmImportView| {
        out.emit(view, |view| slurm_import::show(view, out.colour))?;
        Ok(ExitCode::from(DONE))
    };
    if args.dry_run {
        return print(&preview);
    }
    client(global, async |session| {
        let client = &mut session.client;
        let queues = client.list_queues(ListQueuesRequest {}).await?.queues.into_iter();
        let queues: Specs =
            queues.filter_map(|queue| queue.spec).map(|spec| (spec.name.clone(), spec)).collect();
        let accounts = teams::Accounts::read(client, &queues).await?;
        if !args.teams && accounts.are_tenants(&site) {
            site = convert(AccountsAs::Tenants)?;
        }
        let tokens_to_replace = accounts.tokens_of(&site);
        let mut kept = kept_limits(&site, &queues)?;
        apply(client, &mut site, queues).await?;
        kept.extend(accounts.apply(client, &mut site, args.teams).await?);
        print(&SlurmImportView { kept, tokens_to_replace, ..view(&site, &inventory, false)? })
    })
}

/// The existing limits of the imported queues that the import does not replace.
fn kept_limits(site: &Site, existing: &Specs) -> Result<Vec<String>> {
    let mut kept = Vec::new();
    for queue in &site.queues {
        let Some(old) = existing.get(&queue.name) else { continue };
        let options = queue.kept_from(&queue_spec_from_proto(old.clone())?).options();
        kept.extend(
            (!options.is_empty()).then(|| format!("queue {}: {}", queue.name, options.join(" "))),
        );
    }
    Ok(kept)
}

async fn apply(client: &mut Client, site: &mut Site, mut existing: Specs) -> Result<()> {
    let current = client.get_fabric(GetFabricRequest {}).await?.fabric;
    let current = match current.filter(|fabric| !fabric.nodes.is_empty()) {
        Some(fabric) => fabric_from_proto(fabric)?,
        None => FabricRecord::default(),
    };
    for queue in &mut site.queues {
        if let Some(spec) = existing.get_mut(&queue.name) {
            // A tenant's queue would reject the jobs of the team that replaces the tenant.
            if site.teams.iter().any(|team| team.account.name == spec.tenant) {
                spec.tenant.clear();
            }
            queue
                .keep_access(spec.policy.as_ref().map_or(&[][..], |policy| &policy.allow_accounts));
        }
    }
    let default = confined_default(site, &existing)?;
    let specs = [Vec::from_iter(default), queue_specs(&site.queues, existing)?].concat();
    let fabric = merge_fabric(current.clone(), &site.fabric);
    if fabric != current {
        let fabric = Some(fabric_to_proto(&fabric));
        client.set_fabric(SetFabricRequest { request: None, fabric, keep_nodes: true }).await?;
    }
    for spec in specs {
        let context = format!("cannot set queue {}, so the import is incomplete", spec.name);
        let request = SetQueueRequest { request: None, spec: Some(spec) };
        client.set_queue(request).await.context(context)?;
    }
    Ok(())
}

/// Keeps the queue `default` off the nodes of newly restricted partitions, unless it already selects its nodes. Jobs could
/// otherwise reach those nodes by naming no queue.
fn confined_default(site: &mut Site, existing: &Specs) -> Result<Option<QueueSpec>> {
    let is_closing =
        |queue: &SiteQueue| queue.is_restricted() && !existing.contains_key(&queue.name);
    let spec = existing.get(DEFAULT_QUEUE).cloned().unwrap_or_default();
    let is_confined = !spec.parent.is_empty()
        || !spec.labels.is_empty()
        || site.queues.iter().any(|queue| queue.name == DEFAULT_QUEUE);
    if is_confined || !site.queues.iter().any(is_closing) {
        return Ok(None);
    }
    site.notes.push(format!(
        "the queue `default` does not use nodes with the label {CLOSED_LABEL}; to change that, run \
         `rowen queue set default --nodes none`"
    ));
    let rule = LabelRule { key: CLOSED_LABEL.into(), test: "missing".into(), values: Vec::new() };
    let spec = changed(spec, &parse_words::<QueueSetArgs>(vec![DEFAULT_QUEUE.to_owned()])?);
    Ok(Some(QueueSpec { labels: vec![rule], ..spec }))
}

/// The validated settings of each queue. Existing queues keep the settings that the import does not determine.
fn queue_specs(queues: &[SiteQueue], mut existing: Specs) -> Result<Vec<QueueSpec>> {
    let mut spec = |queue: &SiteQueue| -> Result<QueueSpec> {
        let args =
            parse_words::<QueueSetArgs>([vec![queue.name.clone()], queue.options()].concat())?;
        let spec = changed(existing.remove(&queue.name).unwrap_or_default(), &args);
        queue_spec_from_proto(spec.clone())?.validate()?;
        Ok(spec)
    };
    let specs = queues.iter().map(|queue| {
        spec(queue).with_context(|| format!("cannot convert {} to a queue", queue.source))
    });
    specs.collect()
}

fn view(site: &Site, inventory: &Inventory, dry_run: bool) -> Result<SlurmImportView> {
    let queues = site.queues.iter().map(|queue| ImportedQueueView {
        name: queue.name.clone(),
        source: queue.source.clone(),
        options: queue.options(),
    });
    let tenants = site.tenants.iter().map(|tenant| ImportedTenantView {
        name: tenant.name.clone(),
        users: tenant.users.iter().cloned().collect(),
    });
    let teams = site.teams.iter().map(|team| ImportedTeamView {
        name: team.account.name.clone(),
        members: team.members.iter().cloned().collect(),
        leads: team.leads.iter().cloned().collect(),
        options: team.options(),
    });
    Ok(SlurmImportView {
        teams: teams.collect(),
        kept: Vec::new(),
        tokens_to_replace: Vec::new(),
        dry_run,
        found: FoundView::new(inventory).context("the imported fabric is invalid")?,
        queues: queues.collect(),
        tenants: tenants.collect(),
        notes: site.notes.clone(),
        unsupported: site.unsupported.clone(),
        restricted: site.queues.iter().filter_map(SiteQueue::access_warning).collect(),
    })
}

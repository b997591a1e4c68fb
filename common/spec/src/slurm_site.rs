//! Converts a Slurm site's configuration (`slurm.conf`, its topology file and an `sacctmgr dump`) to a fabric, queues
//! and teams or tenants.
//!
//! Every setting is either converted or reported. Files are read through a function that the caller provides, and the
//! cluster is never contacted.

mod access;
mod accounts;
mod associations;
mod conf;
mod dump;
mod entry;
mod findings;
mod limits;
mod names;
mod nodes;
mod partitions;
mod policy;
mod qos;
mod queue;
mod teams;
#[cfg(test)]
mod tests;
mod topology;

use std::{collections::BTreeMap, path::Path};

use rowen_topology::FabricRecord;

pub use self::accounts::Tenant;
pub use self::conf::ReadFile;
pub use self::names::{AccountsAs, CLOSED_LABEL, partition_label};
pub use self::nodes::is_mig_type;
pub use self::queue::SiteQueue;
pub use self::teams::SiteTeam;
pub use self::topology::merge_fabric;
use self::{associations::Associations, dump::Dump, entry::file_error, findings::Findings};
use crate::FileError;

/// The files and partitions to convert.
#[derive(Clone, Copy, Debug)]
pub struct SiteFiles<'a> {
    /// The path of `slurm.conf`. Included files and the topology file are looked up in its directory.
    pub conf: &'a Path,
    /// The path of a file that `sacctmgr dump` wrote.
    pub dump: Option<&'a Path>,
    /// The partitions to convert. If the list is empty, all partitions and nodes are converted.
    pub partitions: &'a [String],
    /// What the accounts become.
    pub accounts: AccountsAs,
}

/// A Slurm site in Rowen's terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    /// The nodes and switches, which have passed validation.
    pub fabric: FabricRecord,
    /// The queues, with parents before their children.
    pub queues: Vec<SiteQueue>,
    /// One team per account, with parents before their children.
    pub teams: Vec<SiteTeam>,
    /// The default team of each user.
    pub default_teams: BTreeMap<String, String>,
    /// Whether Slurm rejects the jobs of users who are in no account.
    pub needs_account: bool,
    /// One tenant per account, instead of the teams.
    pub tenants: Vec<Tenant>,
    /// Assumptions and approximations.
    pub notes: Vec<String>,
    /// The notes that say where the limits on jobs are stricter than in Slurm.
    pub limit_notes: Vec<String>,
    /// Settings that have no counterpart in Rowen.
    pub unsupported: Vec<String>,
}

/// Reads and converts a site's files.
pub fn convert_site(files: SiteFiles<'_>, read: ReadFile<'_>) -> Result<Site, FileError> {
    let mut findings = Findings::default();
    let mut conf = conf::read(files.conf, read, &mut findings)?;
    let mut dump = match files.dump {
        Some(path) => dump::read(path, read)?,
        None => Dump::default(),
    };
    let defaults = policy::Defaults::take(&mut conf.cluster, &mut findings)?;
    let period =
        limits::budget_period(&conf.cluster).map_err(|text| file_error(files.conf, text))?;
    let mut nodes = nodes::convert(conf.nodes, &mut findings)?;
    let gres_types = conf.cluster.get("GresTypes").unwrap_or_default().to_lowercase();
    if nodes.iter().any(|node| node.gpu_count > 0)
        && !gres_types.split(',').any(|name| name == "gpu")
    {
        findings.note(
            "",
            "imported the GPUs in Gres, although Slurm does not use them without GresTypes=gpu",
        );
    }
    if read(&files.conf.with_file_name("gres.conf")).is_ok() {
        findings.note("", "gres.conf was not read; the GPUs come from Gres in slurm.conf");
    }
    let (partitions, others) = partitions::select(conf.partitions, files.partitions, files.conf)?;
    let has_tenants = files.dump.is_some() && files.accounts == AccountsAs::Tenants;
    partitions::label((&partitions, &others), &conf.node_sets, has_tenants, &mut nodes)?;
    if has_tenants {
        for node in nodes.iter().filter(|node| {
            let mut keys = node.labels.keys();
            keys.any(|key| names::is_partition_label(key))
                && !node.labels.contains_key(names::OPEN_LABEL)
        }) {
            findings.note(
                &node.name,
                "the accounts' queues cannot use nodes that are only in restricted partitions",
            );
        }
    }
    if !files.partitions.is_empty() {
        nodes.retain(|node| node.labels.keys().any(|key| names::is_partition_label(key)));
    }
    if nodes.is_empty() {
        let text = "no nodes to import; the file needs NodeName lines, and each selected partition needs Nodes";
        return Err(file_error(files.conf, text));
    }
    let plugin = conf.cluster.get("TopologyPlugin").unwrap_or_default();
    let fabric = topology::connect(nodes, (files.conf, plugin), read, &mut findings)?;
    fabric.check_limits().map_err(|error| file_error(files.conf, error))?;
    let partition_qos =
        partitions.iter().filter_map(|one| Some(one.get("QOS")?.to_lowercase())).collect();
    let associations =
        Associations::take(&mut dump, &partition_qos, (period, files.accounts), &mut findings)?;
    let mut queues =
        partitions::queues(partitions, defaults, (&dump, &associations), &mut findings)?;
    let (mut tenants, mut converted) = Default::default();
    match files.accounts {
        AccountsAs::Teams => converted = teams::convert(dump, &associations, &mut findings)?,
        AccountsAs::Tenants => {
            tenants = accounts::convert(
                (dump, &associations),
                defaults.policy(),
                &mut queues,
                &mut findings,
            )?;
        }
    }
    let teams::Converted { teams, default_teams } = converted;
    let holders = queues.iter().chain(teams.iter().map(|team| &team.account));
    let all_limits = Vec::from_iter(holders.map(|holder| &holder.limits));
    let limit_notes =
        files.dump.map(|_| limits::differences(&conf.cluster, &all_limits)).unwrap_or_default();
    limit_notes.iter().for_each(|note| findings.note("", note));
    findings.note(
        "",
        "users can raise their jobs' priority unless you set `rowen queue set --max-priority 50`",
    );
    let (notes, unsupported) = findings.into_lines();
    let needs_account =
        limits::enforces(&conf.cluster, &["associations", "limits", "qos", "safe", "wckeys"]);
    Ok(Site {
        fabric,
        queues,
        teams,
        default_teams,
        needs_account,
        tenants,
        notes,
        limit_notes,
        unsupported,
    })
}

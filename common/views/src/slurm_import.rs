//! The result of `rowen import slurm`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::FoundView;

/// The nodes, queues and teams that were converted from a Slurm configuration.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SlurmImportView {
    /// Whether the cluster was left unchanged because of `--dry-run`.
    pub dry_run: bool,
    /// A summary of the imported nodes and switches.
    pub found: FoundView,
    /// The queues, with parents before their children.
    pub queues: Vec<ImportedQueueView>,
    /// One team per Slurm account, with parents before their children.
    pub teams: Vec<ImportedTeamView>,
    /// One tenant per Slurm account, if the cluster's accounts are tenants.
    pub tenants: Vec<ImportedTenantView>,
    /// The assumptions and approximations of the conversion.
    pub notes: Vec<String>,
    /// The Slurm settings that have no counterpart in Rowen.
    pub unsupported: Vec<String>,
    /// Whether the queue of each partition with restrictions that Rowen cannot enforce is closed or open.
    pub restricted: Vec<String>,
    /// The existing limits and members that the files do not have, and that therefore stay.
    pub kept: Vec<String>,
    /// The names of the tokens that belong to tenants which have become teams.
    pub tokens_to_replace: Vec<String>,
}

/// A queue that was converted from a partition or an account.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ImportedQueueView {
    /// The name of the queue.
    pub name: String,
    /// The Slurm object that the queue replaces, such as `partition GPU`.
    pub source: String,
    /// The equivalent options of `rowen queue set`.
    pub options: Vec<String>,
}

/// A tenant that was converted from an account.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ImportedTenantView {
    /// The name of the tenant.
    pub name: String,
    /// The users of the account, who need credentials for the tenant.
    pub users: Vec<String>,
}

/// A team that was converted from an account.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ImportedTeamView {
    /// The name of the team.
    pub name: String,
    /// The users of the account.
    pub members: Vec<String>,
    /// The members who coordinate the account.
    pub leads: Vec<String>,
    /// The equivalent options of `rowen team set`, other than the members and leads.
    pub options: Vec<String>,
}

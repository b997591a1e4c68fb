//! The feeder's settings, and the options for `sbatch` that follow from them.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

/// The settings of a feeder. The fields have the names of the flags of `rowen guest`.
#[derive(Debug, Default)]
pub struct Config {
    /// The Slurm partition of the guest jobs.
    pub partition: String,
    /// The QOS of the guest jobs.
    pub qos: Option<String>,
    /// Whether to run only the check, and to print its remaining advice.
    pub check: bool,
    /// Whether to create a cluster even if guests can delay other jobs.
    pub allow_conflicts: bool,
    /// Whether guests may start on nodes that Slurm has powered down.
    pub wake_nodes: bool,
    /// Whether these settings are meant for a feeder that is already running.
    pub restart: bool,
    /// The directory of the cluster's data, keys and logs.
    pub dir: PathBuf,
    /// The directory of the guests' script and token, if it is not `jobs` in `dir`.
    pub shared_dir: Option<PathBuf>,
    /// The directory on each node below which guests keep weights and logs.
    pub node_dir: PathBuf,
    /// Whether to use an existing cluster instead of starting a replica and a gateway.
    pub connect: bool,
    /// The address on which the replica listens.
    pub listen: Option<SocketAddr>,
    /// The address at which the nodes reach the replica.
    pub advertise: Option<String>,
    /// The address on which the gateway serves clients.
    pub gateway_listen: String,
    /// Further options for `rowen gateway`.
    pub gateway_arg: Vec<String>,
    /// Further options for `rowen agent`.
    pub agent_arg: Vec<String>,
    /// The names of further variables that guest jobs receive.
    pub pass_env: Vec<String>,
    /// The GPUs of each guest job. `None` requests a whole node.
    pub gpus: Option<u32>,
    /// The time limit of each guest job.
    pub time: Duration,
    /// The maximum number of pending and running guest jobs.
    pub max_jobs: u32,
    /// The time between two readings of Slurm's jobs and nodes.
    pub poll: Duration,
    /// Further options for `sbatch`.
    pub sbatch: Vec<String>,
    /// The value of `SBATCH_ACCOUNT`.
    pub account: Option<String>,
}

impl Config {
    pub(crate) fn sbatch_option(&self, long: &str, short: &str) -> Option<&str> {
        option(&self.sbatch, long, short)
    }

    /// The part of [`Config::placement_options`] that selects no nodes. It ends with the partition.
    pub(crate) fn owner_options(&self) -> Vec<String> {
        let names = [("--account", "-A"), ("--qos", "-q"), ("--wckey", ""), ("--comment", "")];
        let given = names.into_iter().filter_map(|(long, short)| {
            Some(format!("{long}={}", self.sbatch_option(long, short)?))
        });
        let account = self.account.iter().map(|name| format!("--account={name}"));
        account.chain(given).chain(self.placement_options().split_off(self.sbatch.len())).collect()
    }

    /// The options for sbatch that select where and for whom a job runs.
    pub(crate) fn placement_options(&self) -> Vec<String> {
        let qos = self.qos.iter().map(|qos| format!("--qos={qos}"));
        self.sbatch
            .iter()
            .cloned()
            .chain(qos)
            .chain([format!("--partition={}", self.partition)])
            .collect()
    }
}

/// The last value of an option for another program, in any of its spellings. `short` can be empty.
pub(crate) fn option<'a>(words: &'a [String], long: &str, short: &str) -> Option<&'a str> {
    words.iter().enumerate().rev().find_map(|(at, word)| {
        let of_short = word.strip_prefix(short).filter(|_| !short.is_empty());
        match (word.strip_prefix(long), of_short) {
            (Some(""), _) | (_, Some("")) => words.get(at + 1).map(String::as_str),
            (Some(rest), _) => rest.strip_prefix('='),
            (None, rest) => rest,
        }
    })
}

//! The command line of `rowen guest`.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use clap::{Args, Subcommand, value_parser};
use rowen_feeder::Config;

use crate::verbs::session::WatchArgs;

/// `guest`.
#[derive(Debug, Args)]
pub(crate) struct GuestArgs {
    #[command(subcommand)]
    verb: Option<GuestVerb>,
    /// Slurm partition for the guest jobs, which all other jobs must be able to preempt.
    #[arg(short, long, value_name = "NAME", default_value = "guest")]
    partition: String,
    /// QOS for the guest jobs; required if Slurm uses preempt/qos.
    #[arg(long, value_name = "NAME")]
    qos: Option<String>,
    /// Only check the partition, the account and the QOS, and print the missing lines of slurm.conf.
    #[arg(long)]
    check: bool,
    /// Create the cluster even if an exempt time, a priority or a shared limit lets guests delay other jobs.
    #[arg(long)]
    allow_conflicts: bool,
    /// Also start guests on nodes that Slurm has powered down, which can launch billed cloud instances.
    #[arg(long)]
    wake_nodes: bool,
    /// Make the running `rowen guest` of --dir continue with this program and these options, and keep its guests.
    #[arg(long, conflicts_with = "check")]
    restart: bool,
    /// Directory for the cluster's data, keys and logs.
    #[arg(long, value_name = "DIR", default_value = "rowen-guest")]
    dir: PathBuf,
    /// Directory for the guests' script and token, which the nodes must be able to read [default: `jobs` in --dir]
    #[arg(long, value_name = "DIR")]
    shared_dir: Option<PathBuf>,
    /// Directory on each node below which guests keep weights and logs; the site's epilog must not clean it.
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    node_dir: PathBuf,
    /// Use the cluster that --addr and --tls select, instead of starting a replica and a gateway.
    #[arg(long, conflicts_with_all = ["listen", "advertise", "gateway_listen", "gateway_arg"])]
    connect: bool,
    /// Address on which the replica listens [default: 0.0.0.0:7077]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Address at which the nodes reach the replica [default: --listen, with the host name instead of 0.0.0.0]
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// Address on which the gateway serves clients.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8080")]
    gateway_listen: String,
    /// Further option for `rowen gateway`, such as --hold=5m (repeatable).
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    gateway_arg: Vec<String>,
    /// Further option for `rowen agent`, such as --cache-size=500GiB (repeatable).
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    agent_arg: Vec<String>,
    /// Further variables that guest jobs receive, and that their tasks can read.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = rowen_feeder::variable_name)]
    pass_env: Vec<String>,
    /// GPUs of each guest job [default: a whole node]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=64))]
    gpus: Option<u32>,
    /// Time limit of each guest job, up to the partition's MaxTime.
    #[arg(long, value_name = "DURATION", default_value = "4h", value_parser = rowen_spec::duration)]
    time: Duration,
    /// Maximum number of pending and running guest jobs.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u32).range(1..))]
    max_jobs: u32,
    /// Time between two readings of Slurm's jobs and nodes, from 1s to 2m.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = poll)]
    poll: Duration,
    /// Further options for sbatch, such as --account=NAME.
    #[arg(last = true, value_name = "SBATCH_OPTION")]
    sbatch: Vec<String>,
    #[arg(skip = rowen_terminal::variable("SBATCH_ACCOUNT"))]
    account: Option<String>,
}

/// Subcommands of `rowen guest`.
#[derive(Debug, Subcommand)]
pub(super) enum GuestVerb {
    /// Show the idle time that guests have used, what they have earned, and how long Slurm's jobs have waited for them.
    #[command(after_help = "Example:\n  rowen guest status")]
    Status(WatchArgs),
    /// Stop the `rowen guest` that is running on this host, and cancel its guests.
    #[command(after_help = "Example:\n  rowen guest stop")]
    Stop {
        #[command(flatten)]
        dir: DirArgs,
        /// Leave the guests running; they leave by themselves unless the cluster is back within a minute.
        #[arg(long)]
        keep_guests: bool,
    },
    /// Stop `rowen guest`, and delete its cluster, its invoices and the weights on the nodes.
    #[command(after_help = "Example:\n  rowen guest remove")]
    Remove {
        #[command(flatten)]
        dir: DirArgs,
        /// How long to wait for Slurm to run the job that cleans each node.
        #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = rowen_spec::duration)]
        wait: Duration,
    },
}

/// The cluster that a subcommand acts on.
#[derive(Debug, Args)]
pub(super) struct DirArgs {
    /// Directory of the cluster [default: rowen-guest]
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
}

impl GuestArgs {
    /// Separates the subcommand from the feeder's settings.
    pub(super) fn split(self) -> (Option<GuestVerb>, Config) {
        let config = Config {
            partition: self.partition,
            qos: self.qos,
            check: self.check,
            allow_conflicts: self.allow_conflicts,
            wake_nodes: self.wake_nodes,
            restart: self.restart,
            dir: self.dir,
            shared_dir: self.shared_dir,
            node_dir: self.node_dir,
            connect: self.connect,
            listen: self.listen,
            advertise: self.advertise,
            gateway_listen: self.gateway_listen,
            gateway_arg: self.gateway_arg,
            agent_arg: self.agent_arg,
            pass_env: self.pass_env,
            gpus: self.gpus,
            time: self.time,
            max_jobs: self.max_jobs,
            poll: self.poll,
            sbatch: self.sbatch,
            account: self.account,
        };
        (self.verb, config)
    }
}

/// Slurm forgets a finished job after five minutes by default.
fn poll(text: &str) -> Result<Duration, String> {
    Some(rowen_spec::duration(text)?)
        .filter(|time| (1..=120).contains(&time.as_secs()))
        .ok_or("use 1s to 2m".into())
}

//! The configuration file of a replica, which `rowen serve --config FILE` reads.

use std::{net::SocketAddr, path::PathBuf};

use rowen_state::scheduler::defaults::ClusterDefaults;
use serde::Deserialize;

use crate::identity::login::Login;

/// The configuration of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The replica's id in the Raft group. It is best left out, because the data folder has it too.
    pub replica: Option<u64>,
    /// The folder for the log, the snapshots and the archive.
    pub data: PathBuf,
    /// The address on which the replica listens.
    pub listen: SocketAddr,
    /// The address under which others reach the replica. Left out: `listen`.
    pub advertise: Option<String>,
    /// The folder with `ca.crt`, `tls.crt` and `tls.key`. `rowen cluster init` makes them if they are missing. Left
    /// out: the replica runs without TLS, and accepts requests from its own machine only.
    pub tls: Option<PathBuf>,
    /// A directory with a publicly trusted `tls.crt` and `tls.key`, for HTTP clients that do not have the cluster's CA.
    pub public_tls: Option<PathBuf>,
    /// A command that renews the certificate in `tls` before it expires. It runs in `sh`, finds the folder in `ROWEN_TLS`,
    /// and writes `tls.crt` and `tls.key` there.
    pub renew_certificate: Option<String>,
    /// Whether the replica uses `ca.key` in `tls` to admit machines with join tokens, and to renew certificates.
    #[serde(default)]
    pub join_tokens: bool,
    /// A folder to which this replica writes a backup every hour. The newest 24 are kept.
    pub backups: Option<PathBuf>,
    /// A file with a passphrase. If it is set, backups include this replica's keys, encrypted with the passphrase.
    pub backup_passphrase_file: Option<PathBuf>,
    /// A command that the leader runs in `sh` when a job has ended, with the job as JSON on standard input. It should be
    /// the same on all replicas.
    pub on_job_end: Option<String>,
    /// The program that sends the mail of `--mail-type`. The leader runs it without a shell, as Slurm runs its `MailProg`.
    pub mail_program: Option<String>,
    /// A command that the leader runs in `sh` before a buyer gets nodes, with the lease and the nodes as JSON on standard
    /// input. It should be the same on all replicas.
    pub hand_over: Option<String>,
    /// The same after a buyer has had nodes. They get no other owner before it has succeeded.
    pub hand_back: Option<String>,
    /// A command that programs the fabric's InfiniBand partitions, with the keys of all nodes as JSON on standard input.
    pub partitions: Option<String>,
    /// The command that repairs a node that is out of service. The leader runs it.
    pub repair: Option<String>,
    /// A command that the leader runs in `sh` for each lease event, with the event as JSON on standard input.
    pub on_lease_event: Option<String>,
    /// Whether `GET /offers` is answered without a token or a certificate.
    #[serde(default)]
    pub public_offers: bool,
    /// Without TLS: whether every Unix user of this machine has full access, instead of only root and the replica's user.
    #[serde(default)]
    pub trust_local_users: bool,
    /// A file with the key that encrypts secrets. It has to be the same on all replicas. Left out: no secret can be set.
    pub secret_key: Option<PathBuf>,
    /// Whether `GET /v1/fillers/NAME/endpoints` is answered without a token or a certificate.
    #[serde(default)]
    pub public_endpoints: bool,
    /// Whether `rowen serve` may begin a new cluster if the data folder is empty.
    #[serde(default)]
    pub bootstrap: bool,
    /// How many agents may connect per second. After a change of leader, all of them do. Left out: as many as are
    /// needed to have all agents back within a quarter of their node lease.
    pub agents_per_s: Option<u64>,
    /// How many periods of the archive are kept. A period covers 4,000,000 entries of the log. It should be the same on
    /// all replicas. Otherwise some of them know an old job, and others do not.
    #[serde(default = "archive_retain")]
    pub archive_retain: u64,
    /// Where people sign in. Left out: they need certificates or tokens.
    pub login: Option<Login>,
    /// Leases, heartbeats and so on.
    #[serde(default)]
    pub timing: Timing,
    /// The flag `--accept-torn-tail`. It is not in the file, because it is meant for a single start.
    #[serde(skip)]
    pub accept_torn_tail: bool,
    /// The flag `--ignore-incarnation`.
    #[serde(skip)]
    pub ignore_incarnation: Option<u64>,
}

fn archive_retain() -> u64 {
    rowen_raft::ARCHIVE_RETAIN
}

/// Leases, heartbeats and so on. The state has them, and operators change them with `rowen
/// cluster set-timing`. Then the values here are only those that the cluster began with, except for `tick_ms` and
/// the settings of Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timing {
    /// How long the tasks on a node may go on without an answer from the leader.
    pub node_lease_ms: u64,
    /// Time between two heartbeats of an agent.
    pub heartbeat_ms: u64,
    /// The longest time from SIGKILL until a process has gone.
    pub kill_ms: u64,
    /// The largest difference in speed between the clocks of two machines, in millionths.
    pub drift_ppm: u64,
    /// The default tolerance of a new cluster. If `None`, it follows from `node_lease_ms`.
    pub default_tolerance_ms: Option<u64>,
    /// How often the leader moves the state's clock, if no other entry does.
    pub tick_ms: u64,
    /// The interval between the leader's heartbeats to the other replicas.
    pub raft_heartbeat_ms: u64,
    /// How long the other replicas wait for a silent leader before they vote for another.
    pub election_timeout_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Timing {
            node_lease_ms: 10_000,
            heartbeat_ms: 1_000,
            kill_ms: 2_000,
            drift_ppm: 1_000,
            default_tolerance_ms: None,
            tick_ms: 1_000,
            raft_heartbeat_ms: rowen_raft::HEARTBEAT_MS,
            election_timeout_ms: rowen_raft::ELECTION_TIMEOUT_MS,
        }
    }
}

impl Config {
    /// Checks all limits. The error is one line that names the field and what to write instead.
    pub fn validate(&self) -> Result<(), String> {
        let timing = &self.timing;
        if self.replica == Some(0) {
            return Err("replica: must be at least 1".into());
        }
        if self.tls.is_none() && !self.listen.ip().is_loopback() {
            return Err(format!(
                "tls: is required because {} is not a loopback address; set it to a directory for the certificates",
                self.listen
            ));
        }
        if self.public_tls.is_some() && self.tls.is_none() {
            return Err("public_tls: requires `tls`; set `tls` to a directory for the cluster's certificates".into());
        }
        if self.join_tokens && self.tls.is_none() {
            return Err(
                "join_tokens: requires `tls`; set it to a directory for the certificates".into()
            );
        }
        if self.join_tokens && self.advertise.is_none() && self.listen.ip().is_unspecified() {
            return Err(format!(
                "advertise: is required because other machines cannot connect to {}; set it to HOST:PORT",
                self.listen
            ));
        }
        if self.join_tokens
            && !self
                .address()
                .rsplit_once(':')
                .is_some_and(|(_, port)| port.parse().is_ok_and(|port: u16| port > 0))
        {
            return Err(format!("advertise: {} has no port; use HOST:PORT", self.address()));
        }
        timing.initial().validate().map_err(|error| error.to_string())?;
        if self.agents_per_s.is_some_and(|rate| !(1..=1_000_000).contains(&rate)) {
            return Err("agents_per_s: is out of range; use 1 to 1000000, or omit it".into());
        }
        self.login.as_ref().map_or(Ok(()), Login::validate)?;
        if self.archive_retain == 0 {
            return Err("archive_retain: must be at least 1".into());
        }
        for (key, value, least, most) in [
            ("default_tolerance_ms", timing.default_tolerance_ms.unwrap_or(0), 0, 3_600_000),
            ("tick_ms", timing.tick_ms, 1, 60_000),
            ("election_timeout_ms", timing.election_timeout_ms, 400, 5_000),
            ("raft_heartbeat_ms", timing.raft_heartbeat_ms, 10, timing.election_timeout_ms / 4),
        ] {
            if !(least..=most).contains(&value) {
                return Err(format!(
                    "timing.{key}: {value} is out of range; use {least} to {most}"
                ));
            }
        }
        Ok(())
    }

    /// The address under which others reach this replica.
    pub fn address(&self) -> String {
        self.advertise.clone().unwrap_or_else(|| self.listen.to_string())
    }
}

impl Timing {
    /// The defaults with which a new cluster is created.
    pub(crate) fn initial_defaults(&self) -> ClusterDefaults {
        let mut defaults = ClusterDefaults::recommended(self.node_lease_ms);
        defaults.tolerance_ms = self.default_tolerance_ms.or(defaults.tolerance_ms);
        defaults
    }

    /// The timing of a cluster whose state has none yet.
    pub(crate) fn initial(&self) -> rowen_state::scheduler::timing::Timing {
        rowen_state::scheduler::timing::Timing {
            node_lease_ms: self.node_lease_ms,
            heartbeat_ms: self.heartbeat_ms,
            kill_ms: self.kill_ms,
            drift_ppm: self.drift_ppm,
        }
    }
}

//! The wire protocol: messages and services generated from `proto/rowen/v1`, and the accompanying metadata keys.
//!
//! This crate defines only the types that processes exchange. It contains no validation. `server`
//! and `agent` convert these types to domain types.

pub mod accounts;
mod error_parts;
pub mod host_list;
mod job;
pub mod kubernetes;
pub mod peers;
mod reason;
pub mod released;
mod removal_limit;
mod rpc;

pub use error_parts::{field_error, try_again};
pub use removal_limit::RemovalLimit;
pub use rpc::{Reply, Transport};

/// Version 1 of the wire.
#[expect(
    missing_docs,
    clippy::large_enum_variant,
    reason = "generated; the .proto files carry the documentation"
)]
pub mod v1 {
    tonic::include_proto!("rowen.v1");
    include!(concat!(env!("OUT_DIR"), "/guarded_request.rs"));
}

/// The compiled descriptors, a `FileDescriptorSet`, of every service here.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The RPCs that support a dry run, each with the number of its field in `GuardedRequest`.
pub const GUARDED_RPCS: &[(&str, u32)] = include!(concat!(env!("OUT_DIR"), "/guarded.rs"));

/// What agents and replicas speak; each hello says it.
pub const AGENT_PROTOCOL: u32 = 1;
/// The variable that contains the URL of a task's preemption notice.
pub const NOTICE_URL: &str = "ROWEN_NOTICE_URL";
/// The value of `Launch.container` for a container that an earlier step has named.
pub const NAMED_CONTAINER: &str = "-";
/// The path of the RPC that carries a session. It stays open for as long as a step runs, so it has its own limits.
pub const ENTER_PATH: &str = "/rowen.v1.SessionService/Enter";
/// Metadata of a refusal: the address of the leader.
pub const LEADER_KEY: &str = "rowen-leader";
/// Metadata of an `UNAVAILABLE` status: the replica has rejected the request without proposing it.
pub const NOT_PROPOSED_KEY: &str = "rowen-not-proposed";
/// Says why a command was refused: one word that never changes.
pub const REASON_KEY: &str = "rowen-reason";
/// Metadata of a request that an agent passes on: for which task, as ALLOCATION.INCARNATION.INDEX.
pub const TASK_KEY: &str = "rowen-task";
/// The request metadata with which a login node names the user whose call it relays.
pub const USER_KEY: &str = "rowen-user";
/// The response metadata with the Unix time in milliseconds at which the caller's token expires, if that is soon.
pub const EXPIRES_KEY: &str = "rowen-token-expires";
/// The socket of a login node's service.
pub const LOGIN_SOCKET: &str = "/run/rowen-login/socket";
/// Metadata of a request that reads: how fresh the answer must be.
pub const READ_KEY: &str = "rowen-read";
/// Metadata of an answer to it: the log index it is of.
pub const INDEX_KEY: &str = "rowen-index";

/// Marks a request ID whose client is `key:KEY:FINGERPRINT`. The server scopes the key to the calling user, and rejects
/// a key that the user has already sent with another fingerprint.
pub const IDEMPOTENCY_PREFIX: &str = "key:";

/// The code of the reason for an error, or an empty string if it has none.
pub fn reason(status: &tonic::Status) -> &str {
    status.metadata().get(REASON_KEY).and_then(|code| code.to_str().ok()).unwrap_or_default()
}

/// Where the leader is, if a refusal says it.
pub fn leader(status: &tonic::Status) -> Option<&str> {
    status.metadata().get(LEADER_KEY)?.to_str().ok()
}

/// The names under which the `rowen` binary acts as one of Slurm's commands.
pub const SLURM_COMMANDS: [&str; 10] = [
    "sacct", "sacctmgr", "salloc", "sbatch", "scancel", "scontrol", "sinfo", "squeue", "srun",
    "sshare",
];

/// The less common Slurm commands, which `rowen` also provides. They give way to a site's own programs of these names.
#[rustfmt::skip]
pub const EXTRA_SLURM_COMMANDS: [&str; 13] = [
    "sattach", "sbcast", "scrontab", "sdiag", "seff", "sgather", "sjobexitmod", "sjstat", "sprio",
    "sreport", "sstat", "strigger", "sview",
];

/// The start of the tokens that the console creates for itself, and revokes when the user signs out.
pub const CONSOLE_TOKEN_PREFIX: &str = "rowen_console_";
/// The start of the code of an invitation, and of the name of the token that stores it.
pub const INVITATION_PREFIX: &str = "invite-";

/// The text whose hash an invitation stores. No header can contain a line break, so the code is not an access token.
pub fn invitation_secret(code: &str) -> String {
    format!("\n{code}")
}

/// The server gives each request to the console a `watch::Receiver` of this type as an extension. Its value changes
/// shortly before the server closes the connection because a certificate or token was revoked.
#[derive(Clone, Copy, Debug, Default)]
pub struct Revocation;
/// The number of entries in `ModelDemand::latencies`.
pub const LATENCY_BUCKETS: usize = 20;

/// A [`v1::CatalogInstance::revision`] as users see it.
pub fn revision_name(revision: u64) -> String {
    format!("{:012x}", revision >> 16)
}

/// The entry of `ModelDemand::latencies` that counts a time.
pub fn latency_bucket(ms: u64) -> usize {
    (ms.clamp(1, latency_bound_ms(LATENCY_BUCKETS - 1)).next_power_of_two().ilog2()) as usize
}

/// The longest time that an entry of `ModelDemand::latencies` counts.
pub fn latency_bound_ms(bucket: usize) -> u64 {
    1 << bucket
}

/// The default of `FillerSpec::settle_ms`. Most pauses between gangs are short: in `rowen sim harvest`, over a month of
/// twelve clusters of SenseTime's Earth, this default avoids a third of the preemptions and loses 0.25% of the idle time.
pub const fn usual_settle_ms(warm_up_ms: u64) -> u64 {
    warm_up_ms / 5
}

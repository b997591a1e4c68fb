//! The node that an environment describes, and the formats of its values.

use std::collections::BTreeMap;

use rowen_topology::hostlist;

/// The properties of the node that affect a task's environment.
#[derive(Debug)]
pub struct Node<'a> {
    /// The node's name in the fabric.
    pub name: &'a str,
    /// The address at which other nodes reach this node.
    pub addr: &'a str,
    /// Whether other nodes can also reach it by its name.
    pub name_resolves: bool,
    /// UUID of each GPU, by ordinal.
    pub gpu_uuids: &'a BTreeMap<u32, String>,
    /// The only GPUs that the task can open, in PCI bus order: those of its job on this node. `None`: it can open all.
    pub open_gpus: Option<&'a [u32]>,
    /// The URL of the task's preemption notice.
    pub notice_url: &'a str,
    /// Whether the GPUs are simulated.
    pub simulated: bool,
    /// The agent's values of the variables that tasks inherit.
    pub base: &'a BTreeMap<String, String>,
    /// The environment that was exported when the job was submitted.
    pub brought: &'a BTreeMap<String, String>,
}

pub(super) type Env = BTreeMap<String, String>;

/// Slurm's short form of a host list. Order and repetitions are kept, because programs count the entries and take the
/// first for that of rank 0. Numbers of different lengths never share a bracket: `node9,node[10-11]`.
pub(super) fn node_list(hosts: &[String]) -> String {
    let groups = hosts.chunk_by(|a, b| numbered(a).is_some() && numbered(a) == numbered(b));
    groups.map(hostlist::compress).collect::<Vec<_>>().join(",")
}

/// Slurm's short form of a list of counts, such as `4(x2),3`.
pub(super) fn counts_text(counts: &[u32]) -> String {
    join(counts.chunk_by(u32::eq).map(|run| match run.len() {
        1 => run[0].to_string(),
        times => format!("{}(x{times})", run[0]),
    }))
}

pub(super) fn set(env: &mut Env, name: &str, value: impl ToString) {
    env.insert(name.to_string(), value.to_string());
}

/// Sets a tuning variable, unless the user has set it.
pub(super) fn default(env: &mut Env, name: &str, value: impl ToString) {
    env.entry(name.to_owned()).or_insert_with(|| value.to_string());
}

/// The fraction of the GPU's memory that JAX allocates when a process starts.
pub(super) const JAX_MEMORY: &str = "XLA_PYTHON_CLIENT_MEM_FRACTION";

/// The value of [`JAX_MEMORY`] for each of the processes that have one share.
pub(super) fn jax_memory(milli: u32, processes: u32) -> String {
    format!("0.{:03}", (milli / processes.max(1)).max(1))
}

pub(super) fn join(items: impl Iterator<Item = impl ToString>) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// The properties that hosts in one bracket must share: the text before their final number, and their length.
fn numbered(host: &str) -> Option<(&str, usize)> {
    let text = host.trim_end_matches(|c: char| c.is_ascii_digit());
    (text.len() < host.len()).then_some((text, host.len()))
}

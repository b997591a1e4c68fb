//! Builds the environment of a task's processes.
//!
//! This module defines every variable that Rowen sets and documents which programs read it. It is a pure function: the
//! agent's own environment is passed in as `base`.

mod batch;
mod hosts;
mod step;
mod values;

use std::path::{Path, PathBuf};

pub use rowen_api::NOTICE_URL;
use rowen_api::v1::{DesiredTask, Owner, OwnerKind, Rendezvous};

pub(crate) use self::{
    batch::{add_identity, hosts_by_rank, resolves},
    hosts::{JOB_LISTS, List},
    step::{inherit, of_step, step_lists},
};
pub use self::{hosts::HostLists, values::Node};
use self::{
    hosts::STEP_LIST,
    values::{Env, default, join, node_list, set},
};
use crate::{
    mps::MPS_DIRECTORY,
    spec::{NOTICE_FILE, Spec},
};

/// The variable with the value that `TMPDIR` receives when a process starts without one. See `launch::tmp_dir`.
pub(crate) const DEFAULT_TMPDIR: &str = "ROWEN_TMPDIR";

/// The variable that lists the network adapters closest to a task's GPUs.
const ADAPTERS: &str = "ROWEN_ADAPTERS";

/// The variables that a job cannot set, because they confine a task to its GPUs and its directory.
pub(crate) const FENCING: [&str; 6] = [
    "ROWEN_EPOCH",
    "ROWEN_TASK_DIR",
    DEFAULT_TMPDIR,
    "ROWEN_NOTICE_FILE",
    NOTICE_URL,
    "CUDA_VISIBLE_DEVICES",
];

/// The host lists of a task whose directory is `dir`. They grow with the gang, so they are built once for all processes.
pub fn host_lists(task: &DesiredTask, node: &Node<'_>, dir: &Path) -> HostLists {
    let mut lists = HostLists::default();
    let is_job = task.owner.as_ref().is_some_and(|owner| owner.kind() == OwnerKind::Job);
    if is_job && !batch::add_lists(&mut lists, task, node, dir) {
        let own = [node.addr.to_owned()];
        let hosts = Some(addresses(task)).filter(|hosts| !hosts.is_empty()).unwrap_or(&own);
        let mut names = JOB_LISTS.to_vec();
        names.extend(task.kind.is_empty().then_some(STEP_LIST));
        lists.add(&names, List { hosts, usual: node_list(hosts), file: dir.join("nodelist") });
    }
    lists
}

/// The address of each worker, as a host list that keeps repetitions. Empty if [`hosts_by_rank`] applies instead.
pub(crate) fn addresses_by_rank(task: &DesiredTask) -> String {
    if task.slurm.is_empty() { node_list(addresses(task)) } else { String::new() }
}

fn addresses(task: &DesiredTask) -> &[String] {
    task.rendezvous.as_ref().map_or(&[], |rendezvous| &rendezvous.hosts)
}

/// The environment of process number `local` of `task`. In increasing order of precedence, it consists of:
///
/// 1. Rowen's tuning defaults.
/// 2. The environment that was exported at submission.
/// 3. The variables that describe the job, because the exported environment may describe another job.
/// 4. The job's `env`.
/// 5. [`FENCING`].
pub fn build(
    task: &DesiredTask,
    node: &Node<'_>,
    lists: &HostLists,
    dir: &Path,
    port: u16,
    local: u32,
) -> Env {
    let place = Place::new(task, node, local);
    let mut env = node.base.clone();
    // The agent's directory is only the parent of the task's default.
    env.remove("TMPDIR");
    env.extend(node.brought.clone());
    // A replica that submits a job exports its host ID, with which NCCL would take all nodes for one.
    env.retain(|name, value| name != "NCCL_HOSTID" || !value.starts_with("rowen-"));
    slurm(&mut env, task, node, &place);
    if task.kind.is_empty() {
        ranks(&mut env, &place);
        torchrun(&mut env, &place);
        jax(&mut env, &place, !node.simulated);
        threads(&mut env, task, &place);
    } else {
        // A batch command runs alone. With these variables, a framework would wait for peers. As in Slurm, it
        // receives a task count only if the job requests one.
        env.retain(|name, _| !name.starts_with("SLURM_STEP_"));
        if place.per_worker == 1 {
            env.retain(|name, _| !name.starts_with("SLURM_NTASKS"));
        }
    }
    rowen(&mut env, task, node, port);
    share(&mut env, task.gpu_milli, place.per_worker);
    if !task.cache.is_empty() {
        set(&mut env, "ROWEN_CACHE", dir.join(crate::launch::cache::FOLDER).display());
    }
    for (name, value) in &task.hints {
        match name.starts_with("ROWEN_") || name.starts_with("SLURM_") {
            true => set(&mut env, name, value),
            false => default(&mut env, name, value),
        }
    }
    if !task.slurm.is_empty() {
        batch::describe(&mut env, task, node);
    }
    lists.export(&mut env);
    env.extend(task.env.clone());
    if let Some(path) = env.get_mut("PATH").filter(|_| crate::launch::script::has_commands(task)) {
        *path = format!("{}:{path}", dir.join(crate::launch::script::BIN).display());
    }
    fencing(&mut env, task, node, dir);
    env
}

/// See [`Spec::active_environment`]. A job that sets its own `PATH` does not depend on it.
pub(crate) fn active_environment(task: &DesiredTask, node: &Node<'_>) -> Option<PathBuf> {
    let dir = node.brought.get("VIRTUAL_ENV").or(node.brought.get("CONDA_PREFIX"))?;
    (task.slurm.is_empty() && !task.env.contains_key("PATH")).then(|| dir.into())
}

/// Tells the processes of `spec` which adapters are closest to their GPUs.
///
/// `NCCL_IB_HCA` is left unset: NCCL finds the closest adapter itself, and also needs those of its peers' rails.
pub(crate) fn add_adapters(spec: &mut Spec, task: &DesiredTask) {
    let adapters = spec.binding.adapters_of(&spec.gpus);
    if let Some(adapters) = adapters.filter(|_| !task.env.contains_key(ADAPTERS)) {
        spec.processes.iter_mut().for_each(|env| set(env, ADAPTERS, &adapters));
    }
}

/// The variables of the job's `env` that take precedence over the account of `--task-user`.
///
/// A container runtime needs the account's home directory, and passes the job's `HOME` to the program itself.
pub(crate) fn account_overrides(task: &DesiredTask) -> Env {
    let is_kept = |name: &str| match name {
        "HOME" => task.container.is_empty(),
        name => name == "USER" || name == "LOGNAME",
    };
    let own = task.env.iter().filter(|(name, value)| is_kept(name) && !value.is_empty());
    own.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The position of a process in its gang.
struct Place<'a> {
    worker: u32,
    workers: u32,
    per_worker: u32,
    /// The number of GPUs that the process sees.
    gpus: u32,
    local: u32,
    rank: u32,
    world: u32,
    /// Whether the process receives rank variables. A filler instance does not, and neither does a single process with
    /// several GPUs or none: accelerate, Lightning and others would wait for processes that never start, or use only
    /// one GPU.
    is_ranked: bool,
    /// Host and port of rank 0.
    master: Option<(&'a str, u32)>,
}

impl<'a> Place<'a> {
    fn new(task: &'a DesiredTask, node: &'a Node<'a>, local: u32) -> Self {
        let per_worker = task.processes_per_worker.max(1);
        let workers = task.workers.max(1);
        let rendezvous: Option<&Rendezvous> = task.rendezvous.as_ref();
        let host = addresses(task).first().map_or(node.addr, String::as_str);
        let is_instance =
            task.owner.as_ref().is_some_and(|owner| owner.kind() == OwnerKind::Filler);
        let is_alone = is_instance || (workers * per_worker == 1 && task.gpus.len() != 1);
        Place {
            worker: task.rank,
            workers,
            per_worker,
            gpus: task.gpus.len() as u32,
            local,
            rank: task.rank * per_worker + local,
            world: workers * per_worker,
            is_ranked: task.ranks || !is_alone,
            // If the node had no free port, there is no rendezvous.
            master: rendezvous.filter(|one| one.port > 0).map(|one| (host, one.port)),
        }
    }
}

/// Sets the variables of torch.distributed's `env://`, which most frameworks read.
fn ranks(env: &mut Env, place: &Place<'_>) {
    let ranks = [
        ("RANK", place.rank),
        ("WORLD_SIZE", place.world),
        ("LOCAL_RANK", place.local),
        ("LOCAL_WORLD_SIZE", place.per_worker),
    ];
    for (name, value) in ranks.into_iter().filter(|_| place.is_ranked) {
        set(env, name, value);
    }
    set(env, "GROUP_RANK", place.worker);
    if let Some((host, port)) = place.master {
        set(env, "MASTER_ADDR", host);
        set(env, "MASTER_PORT", port);
    }
}

/// torchrun reads `PET_<OPTION>` for each option that its command line omits. By default, it starts one process for
/// each GPU, or as many as the job's `processes_per_worker`.
fn torchrun(env: &mut Env, place: &Place<'_>) {
    let gpus = place.gpus.max(1);
    set(env, "PET_NNODES", place.workers);
    set(env, "PET_NODE_RANK", place.worker);
    set(env, "PET_NPROC_PER_NODE", if place.per_worker > 1 { place.per_worker } else { gpus });
    if let Some((host, port)) = place.master {
        set(env, "PET_MASTER_ADDR", host);
        set(env, "PET_MASTER_PORT", port);
    }
}

/// `jax.distributed.initialize()` takes SLURM_JOB_ID as the sign of a Slurm cluster. It reads SLURM_STEP_NODELIST,
/// SLURM_NTASKS, SLURM_PROCID, SLURM_LOCALID and SLURM_STEP_NUM_NODES. The first host of the list would be the
/// coordinator, on a port made of the job id, so JAX_COORDINATOR_ADDRESS names the right one. Under Slurm it gives
/// each process one GPU, unless JAX_LOCAL_DEVICE_IDS says which GPUs are its own. These are positions in
/// CUDA_VISIBLE_DEVICES.
fn jax(env: &mut Env, place: &Place<'_>, divides_gpus: bool) {
    if let Some((host, port)) = place.master {
        set(env, "JAX_COORDINATOR_ADDRESS", format!("{host}:{port}"));
    }
    let each = place.gpus / place.per_worker;
    if each > 1 && place.gpus.is_multiple_of(place.per_worker) && divides_gpus {
        let first = place.local * each;
        set(env, "JAX_LOCAL_DEVICE_IDS", join(first..first + each));
    }
}

/// Without cpusets, `cpus` is only a quota, so OpenMP and BLAS would start a thread for every core of the node and be throttled.
///
/// A process with several cores may be a launcher unless it has exactly one GPU. torchrun gives each child one thread
/// only if the variable is unset, so a default would multiply their threads. An image may have its own value, and Slurm
/// sets none.
fn threads(env: &mut Env, task: &DesiredTask, place: &Place<'_>) {
    let each = (task.cpus / place.per_worker).max(1);
    let is_known = task.cpus > 0 && (each == 1 || place.gpus == place.per_worker);
    if is_known && task.container.is_empty() && task.slurm.is_empty() {
        default(env, "OMP_NUM_THREADS", each);
    }
}

/// Sets the variables that programs written for Slurm read:
///
/// - JAX: see [`jax`].
/// - Lightning's SLURMEnvironment is used if SLURM_NTASKS is set and the job is not named `bash` or `interactive`. It
///   reads SLURM_PROCID, SLURM_LOCALID, SLURM_NODEID and SLURM_NODELIST, compares SLURM_NNODES and
///   SLURM_NTASKS_PER_NODE with what the Trainer was told, and makes a port of SLURM_JOB_ID where MASTER_PORT is
///   missing.
/// - submitit reads SLURM_JOB_ID, SLURM_NTASKS, SLURM_JOB_NUM_NODES, SLURM_NODEID, SLURM_JOB_NODELIST, SLURM_PROCID
///   and SLURM_LOCALID.
/// - Scripts print or use the others.
fn slurm(env: &mut Env, task: &DesiredTask, node: &Node<'_>, place: &Place<'_>) {
    let Some(owner) = task.owner.as_ref().filter(|owner| owner.kind() == OwnerKind::Job) else {
        return;
    };
    for name in ["SLURM_JOB_ID", "SLURM_JOBID"] {
        set(env, name, job_number(task, owner));
    }
    if place.is_ranked {
        set(env, "SLURM_NTASKS", place.world);
        set(env, "SLURM_NTASKS_PER_NODE", place.per_worker);
    }
    for name in ["SLURM_NPROCS", "SLURM_STEP_NUM_TASKS"] {
        set(env, name, place.world);
    }
    for name in ["SLURM_NNODES", "SLURM_JOB_NUM_NODES", "SLURM_STEP_NUM_NODES"] {
        set(env, name, place.workers);
    }
    let per_node = match place.workers {
        1 => place.per_worker.to_string(),
        workers => format!("{}(x{workers})", place.per_worker),
    };
    set(env, "SLURM_TASKS_PER_NODE", &per_node);
    set(env, "SLURM_STEP_TASKS_PER_NODE", &per_node);
    set(env, "SLURM_STEP_ID", 0);
    set(env, "SLURM_PROCID", place.rank);
    set(env, "SLURM_LOCALID", place.local);
    set(env, "SLURM_NODEID", place.worker);
    set(env, "SLURMD_NODENAME", node.name);
    set(env, "SLURM_JOB_NAME", &owner.name);
    set(env, "SLURM_JOB_PARTITION", &task.queue);
    set(env, "SLURM_JOB_ACCOUNT", &task.tenant);
    set(env, "SLURM_RESTART_COUNT", owner.part.saturating_sub(1));
    set(env, "SLURM_GPUS_ON_NODE", task.gpus.len());
    set(env, "SLURM_SUBMIT_DIR", &task.working_dir);
    // Open MPI starts its daemons on all nodes with `srun`, which is right only if a Slurm script runs once.
    let runs_once = !task.kind.is_empty() && !task.slurm.is_empty();
    let components = ["OMPI_MCA_ras", "OMPI_MCA_plm", "PRTE_MCA_ras", "PRTE_MCA_plm"];
    for name in components.into_iter().filter(|_| !runs_once) {
        default(env, name, "^slurm");
    }
    if task.cpus > 0 {
        set(env, "SLURM_CPUS_ON_NODE", task.cpus);
        set(env, "SLURM_CPUS_PER_TASK", (task.cpus / place.per_worker).max(1));
    }
    if task.memory_mib > 0 {
        set(env, "SLURM_MEM_PER_NODE", task.memory_mib);
    }
}

/// Sets Rowen's own variables.
fn rowen(env: &mut Env, task: &DesiredTask, node: &Node<'_>, port: u16) {
    set(env, "ROWEN_NODE", node.name);
    set(env, "ROWEN_TENANT", &task.tenant);
    set(env, "ROWEN_QUEUE", &task.queue);
    set(env, "ROWEN_RANK", task.rank);
    set(env, "ROWEN_WORKERS", task.workers.max(1));
    set(env, "ROWEN_GPUS", join(task.gpus.iter().copied()));
    if port != 0 {
        set(env, "ROWEN_PORT", port);
    }
    let Some(owner) = &task.owner else { return };
    if owner.kind() == OwnerKind::Filler {
        set(env, "ROWEN_FILLER", &owner.name);
        set(env, "ROWEN_INSTANCE", owner.part);
    } else if owner.kind() == OwnerKind::Lease {
        set(env, "ROWEN_LEASE", owner.id);
        set(env, "ROWEN_SSH_ADDR", node.addr);
    } else {
        set(env, "ROWEN_JOB_ID", job_number(task, owner));
        set(env, "ROWEN_JOB_NAME", &owner.name);
        set(env, "ROWEN_ATTEMPT", owner.part);
    }
}

fn job_number(task: &DesiredTask, owner: &Owner) -> u64 {
    if task.job_number > 0 { task.job_number } else { owner.id }
}

/// Sets the limits that a task with a share of a GPU should follow. CUDA reads the percentage if the program is an MPS client.
fn share(env: &mut Env, milli: u32, processes: u32) {
    const THREADS: &str = "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE";
    // A job that submits another exports the values for its own share and directory.
    let exported = env.remove("ROWEN_GPU_MILLI").and_then(|text| text.parse::<u32>().ok());
    if exported.is_some() {
        env.retain(|name, _| name != THREADS && name != values::JAX_MEMORY);
    }
    if env.get(MPS_DIRECTORY) == env.get(DEFAULT_TMPDIR) {
        env.remove(MPS_DIRECTORY);
    }
    if milli == 0 {
        return;
    }
    set(env, "ROWEN_GPU_MILLI", milli);
    default(env, THREADS, milli.div_ceil(10));
    default(env, values::JAX_MEMORY, values::jax_memory(milli, processes));
}

/// Sets the variables in [`FENCING`]. ROWEN_TASK_DIR also marks the task's processes, so that the agent can find them
/// if their shim has died.
fn fencing(env: &mut Env, task: &DesiredTask, node: &Node<'_>, dir: &Path) {
    let epoch = task.epoch.unwrap_or_default();
    // ROWEN_EPOCH increases with every attempt, so a checkpoint store can reject writes from an older attempt.
    let attempt = task.owner.as_ref().map_or(0, |owner| owner.part);
    set(env, "ROWEN_EPOCH", format!("{}.{attempt}", epoch.incarnation));
    set(env, "ROWEN_TASK_DIR", dir.display());
    set(env, "ROWEN_NOTICE_FILE", dir.join(NOTICE_FILE).display());
    set(env, NOTICE_URL, node.notice_url);
    // DeepSpeed's launcher and older builds of vLLM read numbers only. A client of MPS needs the UUID, because the numbers are
    // those of the MPS server, which sees all GPUs.
    // If the task can open a peer's GPUs, indexes are right only in bus order, so a job with another order gets UUIDs.
    let is_bus_order = env.get("CUDA_DEVICE_ORDER").is_none_or(|order| order == "PCI_BUS_ID");
    let has_indexes =
        |open: &&[u32]| task.gpu_milli == 0 && (is_bus_order || open.len() <= task.gpus.len());
    if let Some(open) = node.open_gpus.filter(has_indexes) {
        default(env, "CUDA_DEVICE_ORDER", "PCI_BUS_ID");
        let own = (0..open.len()).filter(|index| task.gpus.contains(&open[*index]));
        return set(env, "CUDA_VISIBLE_DEVICES", join(own));
    }
    let uuid = |gpu: &u32| node.gpu_uuids.get(gpu).cloned().unwrap_or_else(|| gpu.to_string());
    let of_guest: Option<Vec<u32>> =
        task.gpus.iter().map(|gpu| crate::discover::guest_index(&uuid(gpu))).collect();
    let is_plain = is_bus_order && task.gpu_milli == 0 && task.container.is_empty();
    if let Some(indexes) = of_guest.filter(|indexes| is_plain && !indexes.is_empty()) {
        default(env, "CUDA_DEVICE_ORDER", "PCI_BUS_ID");
        return set(env, "CUDA_VISIBLE_DEVICES", join(indexes.into_iter()));
    }
    set(env, "CUDA_VISIBLE_DEVICES", join(task.gpus.iter().map(uuid)));
}

#[cfg(test)]
mod tests;

//! Builds the environment of a step's tasks.

use std::path::Path;

use rowen_api::v1::{DesiredStep, Launch, StepLayout};
use rowen_text::binding::{Bind, CPU_BIND, CpuBind, mask_text};
use rowen_topology::hostlist;

use super::{
    ADAPTERS, DEFAULT_TMPDIR, FENCING, Place,
    hosts::{HostLists, JOB_LISTS, List, MAX_VALUE_BYTES, STEP_LIST, use_own_files},
    jax, ranks, torchrun,
    values::{Env, JAX_MEMORY, counts_text, jax_memory, join, node_list, set},
};
use crate::spec::Spec;

const JAX_DEVICES: &str = "JAX_LOCAL_DEVICE_IDS";
/// Only a heterogeneous job has this variable. In its steps, Slurm reports the nodes of the step as those of the job.
const HET_SIZE: &str = "SLURM_HET_SIZE";

/// The variables that describe a worker or its node, in addition to [`FENCING`].
const OF_WORKER: [&str; 17] = [
    ADAPTERS,
    "HOSTNAME",
    "NCCL_HOSTID",
    "ROWEN_GPUS",
    "ROWEN_JOB_RANK",
    "ROWEN_MAX_REPLICAS",
    "ROWEN_MIN_REPLICAS",
    "ROWEN_NODE",
    "ROWEN_RANK",
    "ROWEN_REPLICA",
    "ROWEN_ROLE",
    "ROWEN_ROLE_RANK",
    "SLURMD_NODENAME",
    "SLURM_CPUS_ON_NODE",
    "SLURM_JOB_GID",
    "SLURM_JOB_GPUS",
    "SLURM_JOB_UID",
];
/// The variables that differ between the components of a heterogeneous job.
const OF_COMPONENT: [&str; 14] = [
    "SLURM_CPUS_PER_GPU",
    "SLURM_CPUS_PER_TASK",
    "SLURM_GPUS",
    "SLURM_GPUS_PER_NODE",
    "SLURM_GPUS_PER_TASK",
    "SLURM_JOB_CPUS_PER_NODE",
    "SLURM_JOB_NAME",
    "SLURM_JOB_PARTITION",
    "SLURM_JOB_QOS",
    "SLURM_MEM_PER_CPU",
    "SLURM_MEM_PER_GPU",
    "SLURM_MEM_PER_NODE",
    "SLURM_NTASKS_PER_GPU",
    "SLURM_NTASKS_PER_NODE",
];
/// The variables that are the same in all tasks. A batch script does not receive them, and can set its own values.
const OF_RENDEZVOUS: [&str; 8] = [
    "JAX_COORDINATOR_ADDRESS",
    "MASTER_ADDR",
    "MASTER_PORT",
    "PET_MASTER_ADDR",
    "PET_MASTER_PORT",
    "PET_NNODES",
    "PET_NPROC_PER_NODE",
    "WORLD_SIZE",
];
/// The variables that must not pass from a task to the steps that it starts.
const OF_TASK: [&str; 8] = [
    JAX_DEVICES,
    "LOCAL_RANK",
    "LOCAL_WORLD_SIZE",
    "PMI_FD",
    "PMI_JOBID",
    "PMI_RANK",
    "PMI_SIZE",
    "RANK",
];

/// Adapts the environment of a caller in the same job to the worker whose environment is `own`. `caller` may be empty.
pub(crate) fn inherit(own: &Env, caller: Env) -> Env {
    let mut env = if caller.is_empty() { own.clone() } else { caller };
    // A caller that has cleared Slurm's variables, as SkyPilot does before `srun --jobid`, still starts a step of this job.
    if !env.contains_key("SLURM_JOB_ID") {
        for (name, value) in own.iter().filter(|(name, _)| name.starts_with("SLURM_")) {
            env.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
    // The caller's default directory may not exist on this worker.
    if env.get("TMPDIR") == env.get(DEFAULT_TMPDIR) {
        env.remove("TMPDIR");
    }
    for name in FENCING.into_iter().chain(OF_WORKER) {
        env.remove(name);
        env.extend(own.get(name).map(|value| (name.to_owned(), value.clone())));
    }
    use_own_files(&mut env, own);
    use_own_component(&mut env, own);
    // Only the tasks of gangs and steps have this variable, and their rendezvous is not that of the new step.
    if env.contains_key("PET_NODE_RANK") {
        env.retain(|name, _| !OF_RENDEZVOUS.iter().chain(&OF_TASK).any(|stale| name == stale));
    }
    env
}

/// In a heterogeneous job, describes the resources of the worker's own component instead of the first one.
fn use_own_component(env: &mut Env, own: &Env) {
    let number = |name: &str| own.get(name)?.parse::<u32>().ok();
    let Some(mut rank) = number("ROWEN_JOB_RANK") else { return };
    let sizes = (0..).map_while(|group| number(&format!("SLURM_JOB_NUM_NODES_HET_GROUP_{group}")));
    for (group, size) in sizes.enumerate() {
        if rank < size {
            for name in OF_COMPONENT {
                let value = own.get(&format!("{name}_HET_GROUP_{group}"));
                // Scripts rename their job to turn off Lightning's Slurm mode.
                if name == "SLURM_JOB_NAME" && (value.is_none() || env.get(name) != own.get(name)) {
                    continue;
                }
                env.remove(name);
                env.extend(value.map(|value| (name.to_owned(), value.clone())));
            }
            return;
        }
        rank -= size;
    }
}

/// The environment of each task on a `worker` whose binding includes the step's. `lists` is the result of [`step_lists`].
///
/// Returns `None` if the layout does not match the step.
pub(crate) fn of_step(
    base: &Env,
    (worker, lists): (&Spec, &HostLists),
    step: &DesiredStep,
    launch: &Launch,
) -> Option<Vec<Env>> {
    let layout = launch.layout.as_ref()?;
    let counts = &layout.tasks_per_node;
    counts.get(layout.node as usize).filter(|tasks| **tasks == step.tasks)?;
    let world = counts.iter().try_fold(0_u32, |sum, tasks| sum.checked_add(*tasks))?;
    let first: u32 = counts[..layout.node as usize].iter().sum();
    // The job's task count must not reach a step that has a single task, and therefore sets none.
    let mut kept = base.clone();
    kept.retain(|name, _| launch.slurm || !name.starts_with("SLURM_NTASKS"));
    lists.export(&mut kept);
    if base.contains_key(HET_SIZE) {
        set(&mut kept, "SLURM_JOB_NUM_NODES", counts.len());
    }
    describe_cpu_binding(&mut kept, worker, launch);
    let of_worker = jax_memory(worker.gpu_milli, worker.processes.len() as u32);
    if worker.gpu_milli > 0 && base.get(JAX_MEMORY) == Some(&of_worker) {
        set(&mut kept, JAX_MEMORY, jax_memory(worker.gpu_milli, step.tasks));
    }
    let has_own_adapters = base.get(ADAPTERS) != worker.binding.adapters_of(&worker.gpus).as_ref();
    if !has_own_adapters {
        kept.remove(ADAPTERS);
    }
    // If the caller is the task of another step, Rowen has set this variable for that task.
    let has_own_devices = base.contains_key(JAX_DEVICES) && !base.contains_key("ROWEN_STEP_ID");
    let task = |local: u32| {
        let gpus = &worker.binding.step.get(local as usize)?.gpus[..];
        let has_own_gpus = step.gpus_per_task > 0 || gpus != step.gpus;
        let place = Place {
            worker: layout.node,
            workers: counts.len() as u32,
            per_worker: step.tasks,
            gpus: gpus.len() as u32,
            local,
            rank: first + local,
            world,
            is_ranked: !launch.slurm && (world > 1 || gpus.len() == 1),
            master: Some((&layout.master_addr, layout.master_port)),
        };
        let mut env = Env::new();
        if launch.slurm {
            set(&mut env, "SLURM_NTASKS", world);
            set(&mut env, "SLURM_GTIDS", join(first..first + step.tasks));
            set(&mut env, "SLURM_LAUNCH_NODE_IPADDR", &layout.master_addr);
        } else {
            ranks(&mut env, &place);
            torchrun(&mut env, &place);
            jax(&mut env, &place, !has_own_gpus);
        }
        if has_own_gpus && !gpus.is_empty() {
            set(&mut env, JAX_DEVICES, join(0..gpus.len()));
        }
        if has_own_devices {
            env.remove(JAX_DEVICES);
        }
        if let Some(adapters) = worker.binding.adapters_of(gpus).filter(|_| !has_own_adapters) {
            set(&mut env, ADAPTERS, adapters);
        }
        env.retain(|name, _| !(OF_RENDEZVOUS.contains(&name.as_str()) && base.contains_key(name)));
        let devices = base.get("CUDA_VISIBLE_DEVICES")?.split(',').zip(&worker.gpus);
        set(
            &mut env,
            "CUDA_VISIBLE_DEVICES",
            join(devices.filter(|(_, gpu)| gpus.contains(gpu)).map(|(device, _)| device)),
        );
        set(&mut env, "ROWEN_GPUS", join(gpus.iter()));
        set(&mut env, "ROWEN_STEP_ID", step.number);
        set(&mut env, "ROWEN_STEP_RANK", place.rank);
        slurm(&mut env, &place, step, counts);
        if launch.pmi {
            set(&mut env, "PMI_RANK", place.rank);
            set(&mut env, "PMI_SIZE", world);
            set(
                &mut env,
                "PMI_JOBID",
                format!("{}.{}", base.get("ROWEN_JOB_ID").map_or("0", String::as_str), step.number),
            );
        }
        Some(kept.clone().into_iter().chain(env).collect())
    };
    (0..step.tasks).map(task).collect()
}

/// Sets the informational variables of `--cpu-bind`, and removes those of the caller's own step.
fn describe_cpu_binding(env: &mut Env, worker: &Spec, launch: &Launch) {
    env.retain(|name, _| !name.starts_with("SLURM_CPU_BIND_"));
    let option = launch.env.get(CPU_BIND).filter(|_| !worker.binding.cpus.is_empty());
    let Some(Ok(bind)) = option.map(|text| text.parse::<Bind<CpuBind>>()) else { return };
    let (tasks, all) = (&worker.binding.step, worker.binding.cpu_ids());
    let masks = tasks.iter().map(|task| if task.cpus.is_empty() { &all } else { &task.cpus });
    let (kind, list) = match tasks.iter().all(|task| task.cpus.is_empty()) {
        true => ("none", String::new()),
        false => ("mask_cpu:", join(masks.map(mask_text))),
    };
    set(env, "SLURM_CPU_BIND_VERBOSE", if bind.verbose { "verbose" } else { "quiet" });
    set(env, "SLURM_CPU_BIND_TYPE", kind);
    if list.len() <= MAX_VALUE_BYTES {
        set(env, "SLURM_CPU_BIND_LIST", list);
    }
}

/// The host list of step `number` of a task whose directory is `dir`.
pub(crate) fn step_lists(task: &Spec, dir: &Path, number: u32, layout: &StepLayout) -> HostLists {
    // A Slurm job's hosts are spelled as in the job's list. A client omits addresses that are too long for a variable.
    let job = if task.hosts.is_empty() && layout.hosts.is_empty() {
        &task.addresses
    } else {
        &task.hosts
    };
    let (usual, hosts) = match select(job, &layout.ranks) {
        Some(hosts) => (node_list(&hosts), hosts),
        None => (layout.hosts.clone(), hostlist::expand(&layout.hosts).unwrap_or_default()),
    };
    let mut lists = HostLists::default();
    let file = dir.join(format!("nodelist.step{number}"));
    let is_heterogeneous = task.processes.iter().any(|env| env.contains_key(HET_SIZE));
    let names = JOB_LISTS.into_iter().filter(|_| is_heterogeneous).chain([STEP_LIST]);
    lists.add(&Vec::from_iter(names), List { hosts: &hosts, usual, file });
    lists
}

/// The hosts of some of the job's workers.
fn select(job_hosts: &str, ranks: &[u32]) -> Option<Vec<String>> {
    let all = hostlist::expand(job_hosts).ok().filter(|_| !ranks.is_empty())?;
    ranks.iter().map(|rank| all.get(*rank as usize).cloned()).collect()
}

fn slurm(env: &mut Env, place: &Place<'_>, step: &DesiredStep, counts: &[u32]) {
    let numbers = [
        ("SLURM_STEP_ID", step.number),
        ("SLURM_STEPID", step.number),
        ("SLURM_PROCID", place.rank),
        ("SLURM_LOCALID", place.local),
        ("SLURM_NODEID", place.worker),
        ("SLURM_NNODES", place.workers),
        ("SLURM_STEP_NUM_NODES", place.workers),
        ("SLURM_NPROCS", place.world),
        ("SLURM_STEP_NUM_TASKS", place.world),
        ("SLURM_GPUS_ON_NODE", step.gpus.len() as u32),
    ];
    numbers.into_iter().for_each(|(name, value)| set(env, name, value));
    if place.is_ranked {
        set(env, "SLURM_NTASKS", place.world);
        set(env, "SLURM_NTASKS_PER_NODE", counts[0]);
    }
    if step.cpus_per_task > 0 {
        set(env, "SLURM_CPUS_PER_TASK", step.cpus_per_task);
    }
    let per_node = counts_text(counts);
    set(env, "SLURM_TASKS_PER_NODE", &per_node);
    set(env, "SLURM_STEP_TASKS_PER_NODE", per_node);
    set(env, "SLURM_STEP_GPUS", join(step.gpus.iter()));
}

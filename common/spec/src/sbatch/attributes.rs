//! Derives the `slurm` attributes of a job: the variables that `sbatch` exports, and the values that only `squeue`,
//! `sacct` and `scontrol` show.

use std::collections::BTreeMap;

use super::{
    options::Options,
    size::{Memory, Size, Wanted},
    values,
};

/// The options whose values are stored as written, and their attributes.
const OF_JOB: [(&str, &str); 9] = [
    ("account", "SLURM_JOB_ACCOUNT"),
    ("comment", "comment"),
    ("constraint", "SLURM_JOB_CONSTRAINTS"),
    ("container-mounts", "container-mounts"),
    ("container-workdir", "container-workdir"),
    ("dependency", "SLURM_JOB_DEPENDENCY"),
    ("qos", "SLURM_JOB_QOS"),
    ("reservation", "SLURM_JOB_RESERVATION"),
    ("wckey", "wckey"),
];
const OF_COMPONENT: [(&str, &str); 12] = [
    ("cpus-per-gpu", "SLURM_CPUS_PER_GPU"),
    ("gpu-bind", "SLURM_GPU_BIND"),
    ("gpus", "SLURM_GPUS"),
    ("gpus-per-node", "SLURM_GPUS_PER_NODE"),
    ("gpus-per-socket", "SLURM_GPUS_PER_SOCKET"),
    ("gres", "gres"),
    ("job-name", "SLURM_JOB_NAME"),
    ("ntasks-per-core", "SLURM_NTASKS_PER_CORE"),
    ("ntasks-per-gpu", "SLURM_NTASKS_PER_GPU"),
    ("ntasks-per-socket", "SLURM_NTASKS_PER_SOCKET"),
    ("threads-per-core", "SLURM_THREADS_PER_CORE"),
    ("tres-per-task", "SLURM_TRES_PER_TASK"),
];

pub(super) type Attributes = BTreeMap<String, String>;

pub(super) fn of_job(options: &[Options], sizes: &[(Wanted, Size)], is_batch: bool) -> Attributes {
    let first = &options[0];
    let mut all = written(first, &OF_JOB);
    if let Ok(words) = first.container_options()
        && first.has("container-image")
    {
        all.insert("container-options".into(), words.join(" "));
    }
    if let Ok(Some(appends)) = first.read("open-mode", values::appends) {
        all.insert("SLURM_OPEN_MODE".into(), if appends { "a" } else { "t" }.into());
    }
    // `srun` exports the same variables as `sbatch`. Their values stay out of the attributes, which others can read.
    if let Some(export) =
        first.text("export").map(values::export).filter(|export| !export.all && is_batch)
    {
        let names = export.names.into_iter().chain(export.values.into_iter().map(|(name, _)| name));
        let names = names.collect::<Vec<_>>().join(",");
        all.insert("SLURM_EXPORT_ENV".into(), if names.is_empty() { "NONE".into() } else { names });
    }
    all.extend(of_component(first, &sizes[0]));
    if sizes.len() > 1 {
        all.insert("SLURM_HET_SIZE".into(), sizes.len().to_string());
        for (group, (options, size)) in options.iter().zip(sizes).enumerate() {
            let mut own = of_component(options, size);
            own.insert("SLURM_JOB_NUM_NODES".into(), size.1.nodes.to_string());
            for (option, name) in
                OF_JOB.into_iter().filter(|(one, _)| options.text(one) != first.text(one))
            {
                own.insert(name.into(), options.text(option).unwrap_or_default().into());
            }
            all.extend(
                own.into_iter().map(|(name, value)| (format!("{name}_HET_GROUP_{group}"), value)),
            );
        }
    }
    all
}

fn of_component(options: &Options, (wanted, size): &(Wanted, Size)) -> Attributes {
    let mut all = written(options, &OF_COMPONENT);
    let is_implied = wanted.tasks_per_node.is_none() && size.tasks > size.nodes;
    let numbers = [
        ("SLURM_NTASKS", wanted.tasks.or(is_implied.then_some(size.tasks))),
        ("SLURM_NTASKS_PER_NODE", wanted.tasks_per_node),
        ("SLURM_CPUS_PER_TASK", wanted.cpus_per_task),
        ("SLURM_GPUS_PER_TASK", wanted.gpus_per_task.or(options.has("gpus-per-task").then_some(0))),
        ("SLURM_OVERCOMMIT", options.has("overcommit").then_some(1)),
    ];
    all.extend(
        numbers.into_iter().filter_map(|(name, value)| Some((name.into(), value?.to_string()))),
    );
    all.extend(wanted.memory.map(|memory| match memory {
        Memory::Node(_) => ("SLURM_MEM_PER_NODE".into(), size.memory_mib.to_string()),
        Memory::Cpu(mib) => ("SLURM_MEM_PER_CPU".into(), mib.to_string()),
        Memory::Gpu(mib) => ("SLURM_MEM_PER_GPU".into(), mib.to_string()),
    }));
    all
}

fn written(options: &Options, names: &[(&str, &str)]) -> Attributes {
    let value =
        |(option, name): &(&str, &str)| Some(((*name).into(), options.text(option)?.into()));
    names.iter().filter_map(value).collect()
}

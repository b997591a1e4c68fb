//! Builds the program of a step: its command, environment, directory and container.

use std::env;

use rowen_api::v1::Launch;
use rowen_attach::Mpi;
use rowen_spec::{
    Problem,
    sbatch::{Options, values},
};
use rowen_text::binding::{CPU_BIND, GPU_BIND};

use super::layout::Group;
use crate::variable;

/// The variables that a task receives even with `--export=NONE`, by the start of their names.
const ALWAYS_EXPORTED: [&str; 9] =
    ["SLURM", "ROWEN_", "CUDA_", "PATH", "PWD", "HOME", "USER", "LOGNAME", "SHELL"];
/// An image has its own values of these variables, unless `--container-env` names them.
const OF_IMAGE: [&str; 3] = ["PATH", "LD_LIBRARY_PATH", "LANG"];
/// The variable that tells `srun` that another `srun` has submitted the job for it, with the same options.
pub(super) const OWN_JOB: &str = "ROWEN_SRUN_JOB";
/// The variables that `--preserve-env` passes on unchanged.
const PRESERVED: [&str; 4] =
    ["SLURM_JOB_NUM_NODES", "SLURM_NNODES", "SLURM_NPROCS", "SLURM_NTASKS"];
/// The output of `--mpi=list`, in Slurm's format.
pub(super) const MPI_TYPES: &str = "MPI plugin types are...\n\tnone\n\tpmi2\n\tpmix\n\
    specific pmix plugin versions available: pmix_v3,pmix_v4,pmix_v5,pmix_v6\n";

pub(super) fn of(job: &str, Group { options, command, .. }: &Group) -> anyhow::Result<Launch> {
    let mut launch = Launch {
        command: command.clone(),
        slurm: true,
        input_task: options
            .text("input")
            .and_then(|task| task.parse().ok())
            .or(options.has("pty").then_some(0)),
        working_dir: options.text("chdir").unwrap_or_default().to_owned(),
        container_dir: options.text("container-workdir").unwrap_or_default().to_owned(),
        ..Launch::default()
    };
    let export = options.text("export").map(values::export);
    let export = export.unwrap_or(values::Export { all: true, ..Default::default() });
    if variable("ROWEN_JOB_ID").is_some_and(|own| own == job) {
        rowen_attach::inherit(&mut launch)?;
        launch.inherited.remove(OWN_JOB);
        launch.inherited.retain(|name, _| {
            export.all
                || export.names.contains(name)
                || ALWAYS_EXPORTED.iter().any(|start| name.starts_with(start))
        });
    } else {
        launch.env = crate::submission::exported(&export).0;
        launch.env.insert("SLURM_UMASK".into(), crate::submission::umask());
        launch.working_dir = env::current_dir()?
            .join(&launch.working_dir)
            .components()
            .as_path()
            .display()
            .to_string();
    }
    add_container(options, &mut launch)?;
    let values = export
        .values
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.as_str()?.to_owned())));
    launch.env.extend(values);
    launch.env.extend([crate::submission::limits(options)?]);
    let preserved = PRESERVED.into_iter().filter(|_| options.has("preserve-env"));
    launch.env.extend(preserved.filter_map(|name| Some((name.to_owned(), variable(name)?))));
    launch.env.extend(
        options.text("ntasks-per-node").map(|each| ("SLURM_NTASKS_PER_NODE".into(), each.into())),
    );
    // The daemons of `mpirun` bind their own children, and need all CPUs and GPUs for that.
    let bindings = [("cpu-bind", CPU_BIND), ("gpu-bind", GPU_BIND)];
    for (option, name) in bindings.into_iter().filter(|_| !options.has("external-launcher")) {
        launch.env.extend(options.text(option).map(|value| (name.into(), value.into())));
    }
    mpi(options)?.into_iter().for_each(|mpi| mpi.request(&mut launch));
    Ok(launch)
}

pub(super) fn mpi(options: &Options) -> Result<Option<Mpi>, Problem> {
    match options.text("mpi").unwrap_or("none") {
        "none" => Ok(None),
        "pmi2" => Ok(Some(Mpi::Pmi2)),
        // The suffix selects one of Slurm's plugins. Rowen uses the version that the node has.
        "pmix" | "pmix_v3" | "pmix_v4" | "pmix_v5" | "pmix_v6" => Ok(Some(Mpi::Pmix)),
        other => Err(options.problem(
            "mpi",
            format!("{other} is not supported; use pmix for Open MPI, pmi2 for MPICH and Intel MPI, or none"),
        )),
    }
}

/// Applies the options of the Pyxis plugin.
fn add_container(options: &Options, launch: &mut Launch) -> anyhow::Result<()> {
    launch.container = match options.text("container-image") {
        Some(image) => values::image(image),
        None if options.has("container-name") => rowen_api::NAMED_CONTAINER.to_owned(),
        None => return Ok(()),
    };
    launch.container_options = options.container_options()?;
    options.text("container-mounts").unwrap_or_default().clone_into(&mut launch.mounts);
    launch.env.retain(|name, _| !OF_IMAGE.contains(&name.as_str()));
    let kept = options.text("container-env").unwrap_or_default().split(',');
    launch.env.extend(kept.filter_map(|name| Some((name.to_owned(), variable(name)?))));
    Ok(())
}

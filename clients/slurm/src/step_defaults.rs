//! Selects the input variables of `srun` that apply to steps, and that a job therefore passes on to its own `srun`.

use rowen_spec::sbatch::{Options, Program};

use crate::{submission::with_variables, variable};

/// The options that variables set for a step. The other variables describe the job, and `layout.rs` reads those.
const OPTIONS: &str = "bcast chdir container container-id cpu-bind cpu-freq disable-status distribution epilog error \
    exact exclusive export external-launcher gpu-bind gpu-freq gres gres-flags hint immediate input kill-on-bad-exit label \
    mem-bind mpi multi-prog open-mode output overcommit overlap prolog resv-ports task-epilog task-prolog time tres-bind \
    unbuffered wait";
/// Inside a job, the variables of these options describe that job or step, so they must not reach a new job.
const OF_CURRENT_JOB: [&str; 5] = ["cpu-bind", "distribution", "export", "gpu-bind", "overcommit"];
const STEP_GRES: &str = "SLURM_STEP_GRES";

/// The defaults for a step.
pub(crate) fn options() -> Options {
    let names: Vec<&str> = OPTIONS.split(' ').collect();
    let mut options = with_variables(Program::Srun, Options::default()).only(&names);
    if let Some(gres) = variable(STEP_GRES) {
        options.set(Program::Srun, "gres", &gres);
    }
    options
}

/// The names of the variables to export to a new job. `SLURM_OPEN_MODE` is omitted, because it would also apply to the
/// job's own output file.
pub(crate) fn exported_names() -> Vec<String> {
    let is_in_job = variable("SLURM_JOB_ID").is_some();
    let names: Vec<&str> = OPTIONS.split(' ').collect();
    let is_exported = |option: &str| {
        names.contains(&option)
            && option != "open-mode"
            && !(is_in_job && OF_CURRENT_JOB.contains(&option))
    };
    let variables = Program::Srun.variables().filter(|(_, option)| is_exported(option));
    variables.map(|(name, _)| name).chain([STEP_GRES.to_owned()]).collect()
}

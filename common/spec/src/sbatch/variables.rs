//! Lists the input environment variables of `sbatch`, `srun` and `salloc`, and the options that they set.
//!
//! An entry such as `gpus-per-node` is an option whose variable is named after it, with the program's prefix. An entry
//! such as `*TIMELIMIT=time` spells the variable, and `*` stands for the prefix. Later entries take precedence.

use super::table::Program;

const OF_ALL: &str = "SLURM_CLUSTERS=clusters SLURM_HINT=hint account acctg-freq cluster-constraint clusters constraint \
    core-spec cpus-per-gpu delay-boot distribution exclusive gpu-bind gpu-freq gpus gpus-per-node gpus-per-socket \
    gpus-per-task gres gres-flags hint job-name mem-bind mem-per-cpu mem-per-gpu network no-kill overcommit partition power \
    profile qos reservation signal spread-job thread-spec threads-per-core tres-bind tres-per-task use-min-nodes wckey \
    *BURST_BUFFER=bb *CPU_FREQ_REQ=cpu-freq *DEBUG=verbose *MEM_PER_NODE=mem *WAIT4SWITCH=switches *REQ_SWITCH=switches \
    *TIMELIMIT=time PYXIS_CONTAINER_IMAGE=container-image PYXIS_CONTAINER_MOUNTS=container-mounts \
    PYXIS_CONTAINER_WORKDIR=container-workdir PYXIS_CONTAINER_NAME=container-name PYXIS_CONTAINER_ENV=container-env \
    PYXIS_CONTAINER_MOUNT_HOME=container-mount-home PYXIS_CONTAINER_REMAP_ROOT=container-remap-root \
    PYXIS_CONTAINER_ENTRYPOINT=container-entrypoint PYXIS_CONTAINER_WRITABLE=container-writable \
    PYXIS_CONTAINER_READONLY=container-readonly";
const OF_SBATCH: &str = "batch checkpoint-on-notice container container-id error export get-user-env ignore-pbs input \
    no-requeue open-mode output requeue wait wait-all-nodes *ARRAY_INX=array *SEGMENT_SIZE=segment";
const OF_SALLOC: &str = "bell container container-id immediate no-bell wait-all-nodes *KILL_CMD=kill-command \
    *SEGMENT_SIZE=segment";
const OF_SRUN: &str = "bcast bcast-exclude compress cpu-bind cpus-per-task dependency disable-status epilog exact \
    external-launcher immediate *NPROCS=ntasks ntasks ntasks-per-core ntasks-per-gpu ntasks-per-node ntasks-per-socket \
    oom-kill-step open-mode overlap prolog resv-ports send-libs task-epilog task-prolog threads wait *EXPORT_ENV=export \
    *KILL_BAD_EXIT=kill-on-bad-exit *LABELIO=label *MPI_TYPE=mpi *NNODES=nodes *JOB_NUM_NODES=nodes *REMOTE_CWD=chdir \
    *WORKING_DIR=chdir *SRUN_MULTI=multi-prog *STDERRMODE=error *STDINMODE=input *STDOUTMODE=output \
    *UNBUFFEREDIO=unbuffered SLURMD_DEBUG=slurmd-debug SRUN_CONTAINER=container SRUN_CONTAINER_ID=container-id \
    SRUN_CPUS_PER_TASK=cpus-per-task SRUN_ERROR=error SRUN_EXPORT_ENV=export SRUN_INPUT=input SRUN_OUTPUT=output \
    SRUN_SEGMENT_SIZE=segment";

impl Program {
    /// The name of each input variable, and the option that it sets, by increasing precedence.
    pub fn variables(self) -> impl Iterator<Item = (String, &'static str)> {
        let (prefix, own) = match self {
            Program::Sbatch => ("SBATCH_", OF_SBATCH),
            Program::Srun => ("SLURM_", OF_SRUN),
            Program::Salloc => ("SALLOC_", OF_SALLOC),
        };
        OF_ALL.split(' ').chain(own.split(' ')).map(move |entry| match entry.split_once('=') {
            Some((name, option)) => (name.replace('*', prefix), option),
            None => (format!("{prefix}{}", entry.to_ascii_uppercase().replace('-', "_")), entry),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_variable_sets_an_option_of_its_program() {
        for program in [Program::Sbatch, Program::Srun, Program::Salloc] {
            for (name, option) in program.variables() {
                assert!(program.options().any(|known| known.name == option), "{name}");
            }
        }
    }
}

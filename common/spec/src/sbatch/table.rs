//! Lists every option of `sbatch`, `srun` and `salloc` in Slurm 24.05, and how Rowen handles it.

/// A command that shares these options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// `sbatch`, and the directives of a batch script.
    Sbatch = 1,
    /// `srun`.
    Srun = 2,
    /// `salloc`.
    Salloc = 4,
}

impl Program {
    /// The name of the command.
    pub fn name(self) -> &'static str {
        match self {
            Program::Sbatch => "sbatch",
            Program::Srun => "srun",
            Program::Salloc => "salloc",
        }
    }

    pub(super) fn options(self) -> impl Iterator<Item = &'static Known> {
        OPTIONS.iter().filter(move |known| known.programs & self as u8 != 0)
    }

    /// The options that have an effect, as they appear in a usage message.
    pub fn usage(self) -> impl Iterator<Item = String> {
        self.options().filter(|known| known.then == Read).map(|known| {
            let short = known.short.map_or("    ".to_owned(), |letter| format!("-{letter}, "));
            let value = match known.takes {
                Nothing => "",
                Value => "=VALUE",
                Perhaps => "[=VALUE]",
            };
            // SkyPilot and dstack search for this marker to find out whether they can use containers.
            let plugin = if known.name.starts_with("container-") { "  [pyxis]" } else { "" };
            format!("{short}--{}{value}{plugin}", known.name)
        })
    }
}

/// Whether an option has a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Takes {
    Nothing,
    Value,
    /// Only in the same word.
    Perhaps,
}

/// How an option is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// It has an effect.
    Read,
    /// Rowen always behaves in a way that the option allows.
    Implied,
    /// It has no effect, and the job cannot notice that. One warning lists all such options.
    Ignored,
    /// It has no effect, which most jobs do not notice. The user receives this warning.
    Warned(&'static str),
    /// It is rejected with this message.
    Refused(&'static str),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Known {
    pub(super) name: &'static str,
    pub(super) short: Option<char>,
    pub(super) takes: Takes,
    programs: u8,
    pub(super) then: Use,
}

const fn known(name: &'static str, short: char, takes: Takes, programs: u8, then: Use) -> Known {
    Known { name, short: if short == ' ' { None } else { Some(short) }, takes, programs, then }
}

use Takes::{Nothing, Perhaps, Value};
use Use::{Ignored, Implied, Read, Refused, Warned};

const SBATCH: u8 = Program::Sbatch as u8;
const SRUN: u8 = Program::Srun as u8;
const SALLOC: u8 = Program::Salloc as u8;
const ALL: u8 = SBATCH | SRUN | SALLOC;

/// The only option that Slurm lacks.
pub(super) const OWN_OPTION: &str = "checkpoint-on-notice";

const BURST_BUFFER: &str = "burst buffers are not supported; copy the data in the script";
const HOOK: &str = "not supported; run the program from a wrapper script";
const OWN_USER: &str = "a job always runs as its own user; remove the option";

/// The options with `container-` in their names come from the Pyxis plugin, and `auto-resume` from HyperPod.
#[rustfmt::skip]
const OPTIONS: &[Known] = &[
    known("accel-bind", ' ', Value, SRUN, Ignored),
    known("account", 'A', Value, ALL, Read),
    known("acctg-freq", ' ', Value, ALL, Ignored),
    known("array", 'a', Value, SBATCH, Read),
    known("auto-resume", ' ', Perhaps, SRUN, Ignored),
    known("batch", ' ', Value, SBATCH, Refused("not supported; use --constraint, which applies to all nodes")),
    known("bb", ' ', Value, ALL, Refused(BURST_BUFFER)),
    known("bbf", ' ', Value, ALL, Refused(BURST_BUFFER)),
    known("bcast", ' ', Perhaps, SRUN, Refused("not supported; put the program on a shared file system")),
    known("bcast-exclude", ' ', Value, SRUN, Ignored),
    known("begin", 'b', Value, ALL, Read),
    known("bell", ' ', Nothing, SALLOC, Read),
    known("chdir", 'D', Value, ALL, Read),
    known(OWN_OPTION, ' ', Perhaps, SBATCH, Read),
    known("cluster-constraint", ' ', Value, ALL, Ignored),
    known("clusters", 'M', Value, ALL, Warned("select a cluster with `rowen context`")),
    known("comment", ' ', Value, ALL, Read),
    known("compress", ' ', Perhaps, SRUN, Ignored),
    known("constraint", 'C', Value, ALL, Read),
    known("container", ' ', Value, ALL, Refused("OCI bundles are not supported; use --container-image")),
    known("container-entrypoint", ' ', Nothing, ALL, Read),
    known("container-entrypoint-log", ' ', Nothing, ALL, Read),
    known("container-env", ' ', Value, ALL, Read),
    known("container-id", ' ', Value, ALL, Refused("not supported; use --container-image")),
    known("container-image", ' ', Value, ALL, Read),
    known("container-mount-home", ' ', Nothing, ALL, Read),
    known("container-mounts", ' ', Value, ALL, Read),
    known("container-name", ' ', Value, ALL, Read),
    known("container-readonly", ' ', Nothing, ALL, Read),
    known("container-remap-root", ' ', Nothing, ALL, Read),
    known("container-save", ' ', Value, ALL, Refused("not supported; build the image with the runtime's own tools")),
    known("container-unshare", ' ', Value, ALL, Read),
    known("container-workdir", ' ', Value, ALL, Read),
    known("container-writable", ' ', Nothing, ALL, Read),
    known("context", ' ', Value, ALL, Ignored),
    known("contiguous", ' ', Nothing, ALL, Ignored),
    known("core-spec", 'S', Value, ALL, Ignored),
    known("cores-per-socket", ' ', Value, ALL, Read),
    known("cpu-bind", ' ', Value, SRUN, Read),
    known("cpu-freq", ' ', Value, ALL, Ignored),
    known("cpus-per-gpu", ' ', Value, ALL, Read),
    known("cpus-per-task", 'c', Value, ALL, Read),
    known("deadline", ' ', Value, ALL, Refused("deadlines are not supported; use --time")),
    known("delay-boot", ' ', Value, ALL, Ignored),
    known("dependency", 'd', Value, ALL, Read),
    known("disable-status", 'X', Nothing, SRUN, Read),
    known("distribution", 'm', Value, ALL, Read),
    known("epilog", ' ', Value, SRUN, Refused(HOOK)),
    known("error", 'e', Value, SBATCH | SRUN, Read),
    known("exact", ' ', Nothing, SRUN, Read),
    known("exclude", 'x', Value, ALL, Read),
    known("exclusive", ' ', Perhaps, ALL, Read),
    known("export", ' ', Value, SBATCH | SRUN, Read),
    known("export-file", ' ', Value, SBATCH, Refused("not supported; use `source FILE` in the script")),
    known("external-launcher", ' ', Perhaps, SRUN, Read),
    known("extra", ' ', Value, ALL, Ignored),
    known("extra-node-info", 'B', Value, ALL, Ignored),
    known("get-user-env", ' ', Perhaps, SALLOC | SBATCH, Ignored),
    known("gid", ' ', Value, SBATCH, Refused(OWN_USER)),
    known("gpu-bind", ' ', Value, ALL, Read),
    known("gpu-freq", ' ', Value, ALL, Ignored),
    known("gpus", 'G', Value, ALL, Read),
    known("gpus-per-node", ' ', Value, ALL, Read),
    known("gpus-per-socket", ' ', Value, ALL, Read),
    known("gpus-per-task", ' ', Value, ALL, Read),
    known("gres", ' ', Value, ALL, Read),
    known("gres-flags", ' ', Value, ALL, Ignored),
    known("help", 'h', Nothing, ALL, Read),
    known("het-group", ' ', Value, SRUN, Read),
    known("hint", ' ', Value, ALL, Ignored),
    known("hold", 'H', Nothing, ALL, Read),
    known("ignore-pbs", ' ', Nothing, SBATCH, Implied),
    known("immediate", 'I', Perhaps, SALLOC | SRUN, Read),
    known("input", 'i', Value, SBATCH | SRUN, Read),
    known("job-name", 'J', Value, ALL, Read),
    known("jobid", ' ', Value, SRUN, Read),
    known("kill-command", 'K', Perhaps, SALLOC, Read),
    known("kill-on-bad-exit", 'K', Perhaps, SRUN, Read),
    known("kill-on-invalid-dep", ' ', Value, SBATCH, Read),
    known("label", 'l', Nothing, SRUN, Read),
    known("licenses", 'L', Value, ALL, Refused("licenses are not supported; remove the option")),
    known("mail-type", ' ', Value, ALL, Read),
    known("mail-user", ' ', Value, ALL, Read),
    known("mcs-label", ' ', Value, ALL, Ignored),
    known("mem", ' ', Value, ALL, Read),
    known("mem-bind", ' ', Value, ALL, Ignored),
    known("mem-per-cpu", ' ', Value, ALL, Read),
    known("mem-per-gpu", ' ', Value, ALL, Read),
    known("mincpus", ' ', Value, ALL, Read),
    known("mpi", ' ', Value, SRUN, Read),
    known("msg-timeout", ' ', Value, SRUN, Ignored),
    known("multi-prog", ' ', Nothing, SRUN, Refused("not supported; select the program by SLURM_PROCID in a script")),
    known("network", ' ', Value, ALL, Ignored),
    known("nice", ' ', Perhaps, ALL, Read),
    known("no-allocate", 'Z', Nothing, SRUN, Refused("running outside an allocation is not supported; remove the option")),
    known("no-bell", ' ', Nothing, SALLOC, Read),
    known("no-container-entrypoint", ' ', Nothing, ALL, Read),
    known("no-container-mount-home", ' ', Nothing, ALL, Read),
    known("no-container-remap-root", ' ', Nothing, ALL, Read),
    known("no-kill", 'k', Perhaps, ALL, Warned("a job that loses a node is always restarted or stopped")),
    known("no-requeue", ' ', Nothing, SBATCH, Read),
    known("no-shell", ' ', Nothing, SALLOC, Read),
    known("nodefile", 'F', Value, ALL, Read),
    known("nodelist", 'w', Value, ALL, Read),
    known("nodes", 'N', Value, ALL, Read),
    known("ntasks", 'n', Value, ALL, Read),
    known("ntasks-per-core", ' ', Value, ALL, Ignored),
    known("ntasks-per-gpu", ' ', Value, ALL, Read),
    known("ntasks-per-node", ' ', Value, ALL, Read),
    known("ntasks-per-socket", ' ', Value, ALL, Ignored),
    known("oom-kill-step", ' ', Perhaps, ALL, Ignored),
    known("open-mode", ' ', Value, SBATCH | SRUN, Read),
    known("output", 'o', Value, SBATCH | SRUN, Read),
    known("overcommit", 'O', Nothing, ALL, Read),
    known("overlap", ' ', Perhaps, SRUN, Read),
    known("oversubscribe", 's', Nothing, ALL, Implied),
    known("parsable", ' ', Nothing, SBATCH, Read),
    known("partition", 'p', Value, ALL, Read),
    known("power", ' ', Value, ALL, Ignored),
    known("prefer", ' ', Value, ALL, Ignored),
    known("preserve-env", 'E', Nothing, SRUN, Read),
    known("priority", ' ', Value, ALL, Refused("not supported; use --nice, or `rowen job set --priority`")),
    known("profile", ' ', Value, ALL, Ignored),
    known("prolog", ' ', Value, SRUN, Refused(HOOK)),
    known("propagate", ' ', Perhaps, SBATCH | SRUN, Read),
    known("pty", ' ', Perhaps, SRUN, Read),
    known("qos", 'q', Value, ALL, Read),
    known("quiet", 'Q', Nothing, ALL, Read),
    known("quit-on-interrupt", ' ', Nothing, SRUN, Read),
    known("reboot", ' ', Nothing, ALL, Refused("rebooting nodes is not supported; remove the option")),
    known("relative", 'r', Value, SRUN, Read),
    known("requeue", ' ', Perhaps, SBATCH, Read),
    known("reservation", ' ', Value, ALL, Read),
    known("resv-ports", ' ', Perhaps, ALL, Warned("no ports are reserved")),
    known("segment", ' ', Value, ALL, Read),
    known("send-libs", ' ', Perhaps, SRUN, Ignored),
    known("signal", ' ', Value, ALL, Read),
    known("slurmd-debug", ' ', Value, SRUN, Ignored),
    known("sockets-per-node", ' ', Value, ALL, Read),
    known("spread-job", ' ', Nothing, ALL, Read),
    known("stepmgr", ' ', Nothing, ALL, Ignored),
    known("switches", ' ', Value, ALL, Ignored),
    known("task-epilog", ' ', Value, SRUN, Refused(HOOK)),
    known("task-prolog", ' ', Value, SRUN, Refused(HOOK)),
    known("test-only", ' ', Nothing, SBATCH | SRUN, Read),
    known("thread-spec", ' ', Value, ALL, Ignored),
    known("threads", 'T', Value, SRUN, Ignored),
    known("threads-per-core", ' ', Value, ALL, Read),
    known("time", 't', Value, ALL, Read),
    known("time-min", ' ', Value, ALL, Ignored),
    known("tmp", ' ', Value, ALL, Warned("disk space is neither checked nor reserved")),
    known("tres-bind", ' ', Value, ALL, Warned("use --gpu-bind")),
    known("tres-per-task", ' ', Value, ALL, Read),
    known("uid", ' ', Value, SBATCH, Refused(OWN_USER)),
    known("unbuffered", 'u', Nothing, SRUN, Read),
    known("usage", ' ', Nothing, ALL, Read),
    known("use-min-nodes", ' ', Nothing, ALL, Read),
    known("verbose", 'v', Nothing, ALL, Ignored),
    known("version", 'V', Nothing, ALL, Read),
    known("wait", 'W', Nothing, SBATCH, Read),
    known("wait", 'W', Value, SRUN, Read),
    known("wait-all-nodes", ' ', Value, SALLOC | SBATCH, Implied),
    known("wckey", ' ', Value, ALL, Read),
    known("whole", ' ', Nothing, SRUN, Read),
    known("wrap", ' ', Value, SBATCH, Read),
    known("x11", ' ', Perhaps, SALLOC | SRUN, Refused("X11 forwarding is not supported; use `ssh -X` with `rowen ssh-proxy`")),
];

/// Other spellings, and the name that is in the table.
pub(super) const ALIASES: [(&str, &str); 7] = [
    ("cluster", "clusters"),
    ("cpu_bind", "cpu-bind"),
    ("ntasks-per-tres", "ntasks-per-gpu"),
    ("pack-group", "het-group"),
    ("share", "oversubscribe"),
    ("tasks-per-node", "ntasks-per-node"),
    ("workdir", "chdir"),
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_program_has_each_option_once() {
        for program in [Program::Sbatch, Program::Srun, Program::Salloc] {
            let (mut names, mut letters) = (BTreeSet::new(), BTreeSet::new());
            for known in program.options() {
                assert!(names.insert(known.name), "{known:?}");
                assert!(known.short.is_none_or(|letter| letters.insert(letter)), "{known:?}");
            }
        }
    }

    #[test]
    fn the_reference_lists_every_option_that_is_not_ignored() {
        let page = include_str!("../../../../docs/reference/slurm.md");
        let is_listed = |known: &&Known| {
            ["`", "="].iter().any(|end| page.contains(&format!("`--{}{end}", known.name)))
        };
        let missing = OPTIONS.iter().filter(|known| known.then != Ignored && !is_listed(known));
        assert_eq!(missing.map(|known| known.name).collect::<Vec<_>>(), [""; 0]);
    }
}

//! Lists every `sbatch` option, whether or not it is valid in a script, and how Rowen handles it.

/// Whether an option has a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Takes {
    Nothing,
    Value,
    /// Only behind `=`.
    Perhaps,
}

/// What becomes of an option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// It becomes a part of the job.
    Read,
    /// The job runs as well without it; the user is told.
    Noted,
    /// The job would be another one without it. What to do instead.
    Refused(&'static str),
}

/// An option of `sbatch`.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) name: &'static str,
    pub(super) short: Option<char>,
    pub(super) takes: Takes,
    pub(super) then: Use,
}

const fn known(name: &'static str, short: char, takes: Takes, then: Use) -> Known {
    Known { name, short: if short == ' ' { None } else { Some(short) }, takes, then }
}

use Takes::{Nothing, Perhaps, Value};
use Use::{Noted, Read, Refused};

const BY_LABEL: &str = "not supported; select nodes with `nodes.labels` in a job file";
const BY_FLAG: &str = "not supported in a script; pass it to `rowen submit` on the command line";
const PER_NODE: &str = "not supported; use --gpus-per-node and --ntasks-per-node";
const MOUNTS: &str =
    "not supported; the operator configures container mounts (see `rowen agent --help`)";

/// The options, by name. Those with `container-` are of Pyxis, which many clusters have beside Slurm.
pub(super) const OPTIONS: &[Known] = &[
    known("account", 'A', Value, Read),
    known("acctg-freq", ' ', Value, Noted),
    known("array", 'a', Value, Read),
    known("batch", ' ', Value, Refused(BY_LABEL)),
    known(
        "bb",
        ' ',
        Value,
        Refused("burst buffers are not supported; copy the data in the script"),
    ),
    known(
        "bbf",
        ' ',
        Value,
        Refused("burst buffers are not supported; copy the data in the script"),
    ),
    known("begin", 'b', Value, Read),
    known("chdir", 'D', Value, Read),
    known("cluster-constraint", ' ', Value, Noted),
    known("clusters", 'M', Value, Noted),
    known("comment", ' ', Value, Noted),
    known("constraint", 'C', Value, Refused(BY_LABEL)),
    known("container", ' ', Value, Refused("not supported; use `rowen submit --container IMAGE`")),
    known("container-env", ' ', Value, Noted),
    known("container-image", ' ', Value, Read),
    known("container-mount-home", ' ', Nothing, Refused(MOUNTS)),
    known("container-mounts", ' ', Value, Refused(MOUNTS)),
    known(
        "container-name",
        ' ',
        Value,
        Refused("not supported; specify the image with --container-image"),
    ),
    known("container-workdir", ' ', Value, Refused("not supported; use --chdir")),
    known("context", ' ', Value, Noted),
    known("contiguous", ' ', Nothing, Noted),
    known("core-spec", 'S', Value, Noted),
    known("cores-per-socket", ' ', Value, Noted),
    known("cpu-freq", ' ', Value, Noted),
    known("cpus-per-gpu", ' ', Value, Read),
    known("cpus-per-task", 'c', Value, Read),
    known("deadline", ' ', Value, Refused("deadlines are not supported; use --time")),
    known("delay-boot", ' ', Value, Noted),
    known("dependency", 'd', Value, Read),
    known("distribution", 'm', Value, Noted),
    known("error", 'e', Value, Read),
    known("exclude", 'x', Value, Read),
    known("exclusive", ' ', Perhaps, Read),
    known("export", ' ', Value, Read),
    known("export-file", ' ', Value, Refused("not supported; use `source FILE` in the script")),
    known("extra", ' ', Value, Noted),
    known("extra-node-info", 'B', Value, Noted),
    known("get-user-env", ' ', Perhaps, Noted),
    known("gid", ' ', Value, Refused("a job always runs as its own user; remove the option")),
    known("gpu-bind", ' ', Value, Noted),
    known("gpu-freq", ' ', Value, Noted),
    known("gpus", 'G', Value, Read),
    known("gpus-per-node", ' ', Value, Read),
    known("gpus-per-socket", ' ', Value, Refused(PER_NODE)),
    known("gpus-per-task", ' ', Value, Read),
    known("gres", ' ', Value, Read),
    known("gres-flags", ' ', Value, Noted),
    known("hint", ' ', Value, Noted),
    known("hold", 'H', Nothing, Read),
    known("ignore-pbs", ' ', Nothing, Noted),
    known("input", 'i', Value, Refused("not supported; add `< FILE` to the command in the script")),
    known("job-name", 'J', Value, Read),
    known("kill-on-invalid-dep", ' ', Value, Read),
    known("licenses", 'L', Value, Refused("licenses are not supported; remove the option")),
    known("mail-type", ' ', Value, Noted),
    known("mail-user", ' ', Value, Noted),
    known("mcs-label", ' ', Value, Noted),
    known("mem", ' ', Value, Read),
    known("mem-bind", ' ', Value, Noted),
    known("mem-per-cpu", ' ', Value, Read),
    known("mem-per-gpu", ' ', Value, Read),
    known("mincpus", ' ', Value, Refused("not supported; use --cpus-per-task")),
    known("network", ' ', Value, Noted),
    known("nice", ' ', Perhaps, Noted),
    known("no-kill", 'k', Perhaps, Noted),
    known("no-requeue", ' ', Nothing, Noted),
    known("nodefile", 'F', Value, Refused(BY_LABEL)),
    known("nodelist", 'w', Value, Read),
    known("nodes", 'N', Value, Read),
    known("ntasks", 'n', Value, Read),
    known("ntasks-per-core", ' ', Value, Noted),
    known("ntasks-per-gpu", ' ', Value, Refused(PER_NODE)),
    known("ntasks-per-node", ' ', Value, Read),
    known("ntasks-per-socket", ' ', Value, Noted),
    known("ntasks-per-tres", ' ', Value, Refused(PER_NODE)),
    known("oom-kill-step", ' ', Perhaps, Noted),
    known("open-mode", ' ', Value, Read),
    known("output", 'o', Value, Read),
    known("overcommit", 'O', Nothing, Noted),
    known("oversubscribe", 's', Nothing, Noted),
    known("parsable", ' ', Nothing, Refused(BY_FLAG)),
    known("partition", 'p', Value, Read),
    known("prefer", ' ', Value, Noted),
    known(
        "priority",
        ' ',
        Value,
        Refused(
            "not supported in a script; use `rowen submit --priority` with a value from 0 to 1000",
        ),
    ),
    known("profile", ' ', Value, Noted),
    known("propagate", ' ', Perhaps, Noted),
    known("qos", 'q', Value, Noted),
    known("quiet", 'Q', Nothing, Noted),
    known("reboot", ' ', Nothing, Refused("rebooting nodes is not supported; remove the option")),
    known("requeue", ' ', Perhaps, Read),
    known(
        "reservation",
        ' ',
        Value,
        Refused("reservations belong to queues; select the reservation's queue with -p"),
    ),
    known("resv-ports", ' ', Perhaps, Noted),
    known(
        "segment",
        ' ',
        Value,
        Refused(
            "not supported; use `topology.groups` in a job file, or `rowen submit --required LEVEL`",
        ),
    ),
    known("signal", ' ', Value, Read),
    known("sockets-per-node", ' ', Value, Noted),
    known(
        "spread-job",
        ' ',
        Nothing,
        Refused("not supported; use `topology.spread` in a job file"),
    ),
    known("stepmgr", ' ', Nothing, Noted),
    known(
        "switches",
        ' ',
        Value,
        Refused(
            "not supported; use `rowen submit --required block`, or another level of the network",
        ),
    ),
    known("test-only", ' ', Nothing, Refused("not supported; run `rowen plan SCRIPT`")),
    known("thread-spec", ' ', Value, Noted),
    known("threads-per-core", ' ', Value, Noted),
    known("time", 't', Value, Read),
    known("time-min", ' ', Value, Noted),
    known("tmp", ' ', Value, Refused("disk space requests are not supported; remove the option")),
    known("tres-bind", ' ', Value, Noted),
    known(
        "tres-per-task",
        ' ',
        Value,
        Refused("not supported; use --gpus-per-task and --cpus-per-task"),
    ),
    known("uid", ' ', Value, Refused("a job always runs as its own user; remove the option")),
    known("use-min-nodes", ' ', Nothing, Noted),
    known("verbose", 'v', Nothing, Noted),
    known("wait", 'W', Nothing, Refused(BY_FLAG)),
    known("wait-all-nodes", ' ', Value, Noted),
    known("wckey", ' ', Value, Noted),
    known("wrap", ' ', Value, Refused("not supported in a script; add the command to the script")),
];

/// Other spellings, and the name that is in the table.
pub(super) const ALIASES: [(&str, &str); 4] = [
    ("cluster", "clusters"),
    ("share", "oversubscribe"),
    ("tasks-per-node", "ntasks-per-node"),
    ("workdir", "chdir"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_for_users_of_slurm_has_all_that_are_read() {
        let page = include_str!("../../../../docs/guides/slurm.md");
        for known in OPTIONS.iter().filter(|known| known.then == Read) {
            let is_there = page.contains(&format!("`--{}", known.name));
            assert!(is_there, "--{} is missing", known.name);
        }
    }
}

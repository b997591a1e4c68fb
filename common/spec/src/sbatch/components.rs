//! Decides what the components of a heterogeneous job share: their options, and their nodes.

use std::collections::BTreeSet;

use rowen_api::v1::NodeClass;

use super::{features::Selection, options::Options, size::Size, table::Program, values};
use crate::Problem;

/// The options that a component takes from the previous one, unless it has its own.
const INHERITED: [&str; 6] = ["comment", "exclude", "job-name", "mem", "qos", "wckey"];
/// The options that apply to the whole job, whichever component has them.
const OF_JOB: &str = "account array begin bell container-image hold immediate kill-command kill-on-invalid-dep nice \
    no-bell no-requeue parsable quiet reservation signal test-only wait";
/// The options that have no effect in a later component, as in Slurm.
const OF_SCRIPT: &str = "chdir container-mounts container-workdir error export input mail-type mail-user open-mode \
    output propagate";

/// Gives each component all options that apply to it. Returns the warnings.
pub(super) fn complete(all: &mut [Options]) -> Result<Vec<Problem>, Problem> {
    let (mut of_job, mut notes) = (Options::shared(all.iter(), OF_JOB)?, Vec::new());
    if let Some(timed) = all.iter().find(|one| one.has("time")).filter(|_| all.len() > 1) {
        let limit_s = |one: &Options| {
            Ok::<_, Problem>(one.read("time", values::seconds)?.flatten().unwrap_or(u64::MAX))
        };
        for one in all.iter() {
            // In Slurm, too, the end of the first component cuts a longer limit short.
            if limit_s(one)? < limit_s(timed)? {
                return Err(one.problem("time", "is shorter than that of an earlier component; use the same limit, or pass it to srun"));
            }
        }
        notes.extend(
            (!all[0].has("time")).then(|| timed.problem("time", "applies to all components")),
        );
        of_job = of_job.overlay(timed.only(&["time"]));
    }
    let dependencies: BTreeSet<&str> =
        all.iter().filter_map(|one| one.text("dependency")).collect();
    if dependencies.len() > 1 && !dependencies.iter().any(|list| list.contains('?')) {
        of_job.set(Program::Sbatch, "dependency", &Vec::from_iter(dependencies).join(","));
    } else {
        of_job = of_job.overlay(Options::shared(all.iter(), "dependency")?);
    }
    let (first, mut inherited) = (all[0].clone(), Options::default());
    for one in all {
        let unused =
            OF_SCRIPT.split(' ').filter(|name| one.has(name) && one.text(name) != first.text(name));
        notes
            .extend(unused.map(|name| {
                one.problem(name, "ignored: only the first component runs the script")
            }));
        *one = first
            .only(&["partition"])
            .overlay(inherited)
            .overlay(std::mem::take(one))
            .overlay(of_job.clone());
        inherited = one.only(&INHERITED);
    }
    Ok(notes)
}

/// The nodes that one component needs.
pub(super) struct Need<'a> {
    pub(super) size: Size,
    pub(super) selection: &'a Selection<'a>,
    /// Its `--nodelist`, which no other component uses.
    pub(super) named: BTreeSet<String>,
    /// Whether its role has rules that select nodes.
    pub(super) selects: bool,
}

/// Whether each component finds nodes of its own in an empty cluster, whichever nodes those that are placed before it
/// have taken. The scheduler places roles with GPUs first, and among equals those that select nodes.
pub(super) fn can_be_separated(all: &[Need<'_>]) -> bool {
    let names: BTreeSet<&String> = all.iter().flat_map(|one| &one.named).collect();
    let order = |one: &Need<'_>| (one.size.gpus > 0, one.selects || !names.is_empty());
    let kind = |class: &NodeClass| NodeClass { nodes: 0, ..class.clone() };
    let has_room = |own: &Need<'_>| {
        let classes = || own.selection.classes.iter().filter(|class| own.size.fits(class));
        let rivals = all.iter().filter(|other| {
            other.selection.classes.iter().any(|a| classes().any(|b| kind(a) == kind(b)))
        });
        let taken = rivals.map(|other| match other.named.len() {
            0 if order(other) >= order(own) => other.size.nodes,
            named => named as u32,
        });
        (1..=classes().map(|class| class.nodes).sum()).contains(&taken.sum::<u32>())
    };
    names.len() == all.iter().map(|one| one.named.len()).sum::<usize>()
        && all.iter().filter(|one| one.named.is_empty()).all(has_room)
}

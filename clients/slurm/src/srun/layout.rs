//! Decides which workers of a job a step uses, and with how many tasks, CPUs and GPUs.

use std::{collections::BTreeSet, ops::Range, str::FromStr};

use anyhow::{Context as _, ensure};
use rowen_api::v1::{Job, StepRequest};
use rowen_spec::{
    Problem,
    sbatch::{Component, Options, values},
};
use rowen_text::binding::{Bind, CpuBind, GpuBind};
use rowen_topology::hostlist;

use crate::{host_file, submission::base_name, variable};

/// The most characters in the name of a step.
const NAME_CHARS: usize = 32;

/// The part of a step that runs in one component of its job. Most steps have one group.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) options: Options,
    pub(super) command: Vec<String>,
    /// The workers of the component. Empty if the job is not heterogeneous.
    pub(super) ranks: Range<u32>,
    job: JobSize,
}

/// The size of a job or component, from the variables of `sbatch` or `salloc`.
#[derive(Clone, Copy, Debug, Default)]
struct JobSize {
    nodes: Option<u32>,
    tasks: Option<u32>,
    tasks_per_node: Option<u32>,
    cpus_per_task: Option<u32>,
    gpus: Option<u32>,
    gpus_per_task: Option<u32>,
}

impl JobSize {
    fn read(variable: impl Fn(&str) -> Option<String>, suffix: &str) -> JobSize {
        let number = |name: &str| values::count(&variable(&format!("{name}{suffix}"))?).ok();
        let per_gpu = number("SLURM_NTASKS_PER_GPU").filter(|tasks| *tasks == 1);
        let nodes = number("SLURM_JOB_NUM_NODES");
        JobSize {
            nodes,
            gpus: nodes
                .zip(number("SLURM_GPUS_ON_NODE"))
                .map(|(nodes, each)| nodes.saturating_mul(each)),
            tasks: number("SLURM_NTASKS"),
            tasks_per_node: number("SLURM_NTASKS_PER_NODE"),
            cpus_per_task: number("SRUN_CPUS_PER_TASK").or(number("SLURM_CPUS_PER_TASK")),
            gpus_per_task: number("SLURM_GPUS_PER_TASK").or(per_gpu),
        }
    }
}

/// Assigns the components of the command line to the components of the job, in the order of their ranks.
/// `record` can be empty unless the command line selects components.
pub(super) fn groups(
    job: &str,
    record: &Job,
    components: &[Component],
) -> anyhow::Result<Vec<Group>> {
    let is_described = variable("SLURM_JOB_ID").is_some_and(|own| own == job);
    let lookup = |name: &str| match is_described {
        true => variable(name),
        false => record.spec.as_ref()?.slurm.get(name).cloned(),
    };
    let count = lookup("SLURM_HET_SIZE").and_then(|size| size.parse().ok());
    let mut parts: Vec<(Range<u32>, JobSize)> = Vec::new();
    for part in 0..count.unwrap_or(0_u8) {
        let size = JobSize::read(lookup, &format!("_HET_GROUP_{part}"));
        let start = parts.last().map_or(0, |(ranks, _)| ranks.end);
        parts.push((start..start.saturating_add(size.nodes.unwrap_or(1)), size));
    }
    if parts.is_empty() {
        parts.push((0..0, JobSize::read(lookup, "")));
    }
    let mut groups = Vec::new();
    for (position, Component { options, command }) in components.iter().enumerate() {
        let list = options.text("het-group").map_or(position.to_string(), str::to_owned);
        for index in hostlist::expand(&format!("[{list}]"))
            .ok()
            .context("--het-group: expected a list such as 0,2-3")?
        {
            let part = index.parse().ok().and_then(|index: usize| parts.get(index));
            let (ranks, job) = part.cloned().with_context(|| {
                format!("job {job} has no component {index}; submit it with one `#SBATCH hetjob` line between components")
            })?;
            groups.push(Group { options: options.clone(), command: command.clone(), ranks, job });
        }
    }
    groups.sort_by_key(|group| group.ranks.start);
    let is_distinct = groups.windows(2).all(|pair| pair[0].ranks != pair[1].ranks);
    ensure!(is_distinct, "--het-group: a component can be used only once in a step");
    Ok(groups)
}

pub(super) fn request(groups: &[Group], job: &Job) -> anyhow::Result<StepRequest> {
    let requests = groups.iter().map(Group::request).collect::<Result<Vec<_>, _>>()?;
    let [first, _, ..] = &requests[..] else {
        return Ok(requests.into_iter().next().unwrap_or_default());
    };
    let mut step =
        StepRequest { name: first.name.clone(), overlap: first.overlap, ..StepRequest::default() };
    let is_own = variable("SLURM_JOB_ID") == Some(job.id.to_string());
    let hosts = if is_own { host_file::of_own_job() } else { Vec::new() };
    let is_in = |list: &BTreeSet<String>, rank: u32| {
        let node = job.tasks.get(rank as usize).map(|task| &task.node);
        node.into_iter().chain(hosts.get(rank as usize)).any(|name| list.contains(name))
    };
    let names = |list: &str| match list {
        "" => Ok(BTreeSet::new()),
        list => hostlist::expand(list).map(BTreeSet::from_iter),
    };
    for one in &requests {
        let (only, excluded, mut ranks) =
            (names(&one.only_nodes)?, names(&one.exclude_nodes)?, one.ranks.clone());
        ranks.retain(|rank| (only.is_empty() || is_in(&only, *rank)) && !is_in(&excluded, *rank));
        let usable = ranks.len() as u32;
        let nodes = match (one.nodes, one.tasks) {
            (0, 0) => usable,
            (0, tasks) => tasks.min(usable),
            (nodes, _) => nodes,
        };
        ensure!(
            (1..=usable).contains(&nodes),
            "--nodes: a component of the job has fewer matching nodes"
        );
        let tasks = one.tasks.max(nodes.saturating_mul(one.tasks_per_node));
        step.ranks.extend(&ranks[..nodes as usize]);
        step.tasks_by_rank
            .extend((0..nodes).map(|node| tasks / nodes + u32::from(node < tasks % nodes)));
    }
    Ok(step)
}

impl Group {
    pub(super) fn request(&self) -> Result<StepRequest, Problem> {
        let options = &self.options;
        let [nodes, tasks, tasks_per_node] = self.counts()?;
        let skipped = options.read("relative", |text| {
            text.parse::<u32>().map_err(|_| "expected a number".to_owned())
        })?;
        let ranks = match (skipped, self.job.nodes) {
            (Some(skipped), Some(all)) if skipped < all => {
                self.ranks.start + skipped..self.ranks.start + all
            }
            (Some(_), _) => return Err(options.problem("relative", "is not a node of this job")),
            (None, _) => self.ranks.clone(),
        };
        let name = options.text("job-name").unwrap_or(base_name(&self.command[0]));
        let mut request = StepRequest {
            name: name.chars().filter(|c| !c.is_control()).take(NAME_CHARS).collect(),
            nodes: nodes.unwrap_or(0),
            tasks: tasks.unwrap_or(0),
            tasks_per_node: tasks_per_node.unwrap_or(0),
            only_nodes: options.text("nodelist").unwrap_or_default().to_owned(),
            exclude_nodes: options.text("exclude").unwrap_or_default().to_owned(),
            ranks: ranks.collect(),
            overlap: options.has("overlap") || options.has("external-launcher"),
            ..StepRequest::default()
        };
        if !options.has("external-launcher") {
            self.add_resources(&mut request)?;
        }
        Ok(request)
    }

    /// The nodes, the tasks, and the tasks on each node. An option overrides the counts that the job implies.
    fn counts(&self) -> Result<[Option<u32>; 3], Problem> {
        let (options, job) = (&self.options, self.job);
        let hosts = |text: &str| hostlist::expand(text).map_err(|error| error.to_string());
        let listed =
            options.read("nodelist", hosts)?.map(|hosts| BTreeSet::from_iter(hosts).len() as u32);
        let most = |(least, most): (u32, u32)| most.min(job.nodes.unwrap_or(least)).max(least);
        let named = options.read("nodes", values::nodes)?.map(most).or(listed);
        let per_node = options.read("ntasks-per-node", values::count)?;
        let gpus = options.read("gpus", values::gpus)?.map(|all| all.count);
        let by_gpus = (gpus.zip(options.read("gpus-per-task", values::gpus)?))
            .and_then(|(all, each)| all.checked_div(each.count));
        let per_gpu = options.read("ntasks-per-gpu", values::count)?;
        let on_gpus = gpus.or(job.gpus).zip(per_gpu).map(|(all, each)| all.saturating_mul(each));
        let own_tasks = options.read("ntasks", values::count)?.or(by_gpus).or(on_gpus);
        let is_partial = options.has("exclude") || options.has("relative");
        let packed = own_tasks.zip(per_node).map(|(tasks, each)| tasks.div_ceil(each));
        let nodes = named.or(packed).or(job.nodes.filter(|_| !is_partial));
        let each = per_node.or(job
            .tasks_per_node
            .filter(|_| named.is_some() || is_partial || job.tasks.is_none()));
        Ok(match own_tasks.or(job.tasks.filter(|_| each.is_none())) {
            Some(tasks) => [nodes.map(|nodes| nodes.min(tasks)), Some(tasks), None],
            None => [nodes, None, Some(each.unwrap_or(1))],
        })
    }

    fn add_resources(&self, request: &mut StepRequest) -> Result<(), Problem> {
        let options = &self.options;
        let gpus =
            |option| Ok::<_, Problem>(options.read(option, values::gpus)?.map(|gpus| gpus.count));
        let tres = options.read("tres-per-task", values::tres)?.unwrap_or_default();
        let gres =
            options.read("gres", values::gres)?.map(|gres| gres.gpus.map_or(0, |gpus| gpus.count));
        let shared = gpus("gpus")?.map(|all| all.div_ceil(request.nodes.max(1)));
        let per_node = gres.or(gpus("gpus-per-node")?).or(shared);
        let per_task = gpus("gpus-per-task")?.or(tres.gpus.map(|gpus| gpus.count));
        let per_task = match self.binding::<GpuBind>("gpu-bind").ok().and_then(|bind| bind.kind) {
            Some(GpuBind::None) => None,
            Some(GpuBind::Single(1)) => Some(1),
            Some(GpuBind::PerTask(count)) => Some(count),
            _ => per_task
                .or(options.read("ntasks-per-gpu", values::count)?.filter(|tasks| *tasks == 1))
                .or(self.job.gpus_per_task.filter(|_| per_node.is_none())),
        };
        (request.gpus_per_task, request.gpus_per_node) = match per_task {
            Some(0) => (None, Some(0)),
            Some(_) => (per_task, None),
            None => (None, per_node),
        };
        let is_exact = options.has("exact") || options.has("exclusive");
        let cpus =
            options.read("cpus-per-task", values::count)?.or(tres.cpus).or(self.job.cpus_per_task);
        let shares_cpus = options.has("overcommit") || options.has("whole");
        request.cpus_per_task = cpus.or(is_exact.then_some(1)).filter(|_| !shares_cpus);
        Ok(())
    }

    /// An invalid value is only a warning, because released versions accept any value.
    fn binding<Kind>(&self, option: &str) -> Result<Bind<Kind>, Problem>
    where
        Bind<Kind>: FromStr<Err = String>,
    {
        let parsed = self.options.text(option).unwrap_or_default().parse();
        parsed.map_err(|why| self.options.problem(option, format!("ignored: {why}")))
    }

    pub(super) fn warnings(&self) -> Vec<Problem> {
        let options = &self.options;
        let mut warnings = Vec::new();
        warnings.extend(self.binding::<CpuBind>("cpu-bind").err());
        warnings.extend(self.binding::<GpuBind>("gpu-bind").err());
        if options.text("ntasks-per-gpu").is_some_and(|tasks| tasks != "1")
            && !options.has("gpu-bind")
        {
            let text =
                "sets only the number of tasks; add --gpu-bind=single:N to give each task one GPU";
            warnings.push(options.problem("ntasks-per-gpu", text));
        }
        let spans_nodes = self.counts().is_ok_and(|[nodes, ..]| nodes != Some(1));
        if spans_nodes
            && options
                .read("distribution", values::interleaves)
                .is_ok_and(|found| found == Some(true))
        {
            warnings.push(
                options.problem("distribution", "ignored: consecutive tasks run on the same node"),
            );
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use rowen_spec::sbatch::{Program, command_line};

    use super::*;

    #[test]
    fn options_override_the_size_of_the_job() {
        let check = |tasks_per_node, line: &str, expect: (u32, u32, u32)| {
            let words = line.split_whitespace().map(str::to_owned).collect();
            let options = command_line(Program::Srun, words).unwrap().remove(0).options;
            let job =
                JobSize { nodes: Some(2), tasks: Some(8), tasks_per_node, ..JobSize::default() };
            let step =
                Group { options, command: vec!["a".into()], ranks: 0..0, job }.request().unwrap();
            assert_eq!((step.nodes, step.tasks, step.tasks_per_node), expect, "{line}");
        };
        check(Some(4), "", (2, 8, 0));
        check(Some(4), "-n 1", (1, 1, 0));
        check(Some(4), "-N 1", (1, 0, 4));
        check(Some(4), "-w a", (1, 0, 4));
        check(Some(4), "-x a", (0, 0, 4));
        check(None, "-N 1", (1, 8, 0));
        check(None, "--gpus 2 --ntasks-per-gpu 2", (2, 4, 0));
        check(None, "--ntasks-per-node=1", (2, 0, 1));
        check(None, "-n 4 --ntasks-per-node=4", (1, 4, 0));
    }
}

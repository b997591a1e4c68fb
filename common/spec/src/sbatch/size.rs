//! Resolves Slurm's node, task, CPU, GPU and memory options into the size of a job.
//!
//! Slurm can give each node of a job a different share. All workers of a gang are equal, so uneven shares are rounded up.

use rowen_api::v1::NodeClass;

use super::{options::Options, values};
use crate::Problem;

/// The most nodes that a search for the node count tries.
const MAX_NODES: u32 = 16_384;

/// The options that determine the size of a job.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Wanted {
    /// The least and the most.
    pub(super) nodes: Option<(u32, u32)>,
    pub(super) tasks: Option<u32>,
    pub(super) tasks_per_node: Option<u32>,
    tasks_per_gpu: Option<u32>,
    pub(super) cpus_per_task: Option<u32>,
    pub(super) cpus_per_gpu: Option<u32>,
    pub(super) min_cpus: Option<u32>,
    gpus: Option<u32>,
    gpus_per_node: Option<u32>,
    pub(super) gpus_per_task: Option<u32>,
    /// The GPU type, after the option that names it.
    pub(super) model: Option<(&'static str, String)>,
    pub(super) memory: Option<Memory>,
    overcommits: bool,
    /// Whether the job receives all CPUs and GPUs of its nodes.
    pub(super) whole_nodes: bool,
}

/// An amount of memory in MiB, and what it applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Memory {
    /// 0 means all of the node's memory.
    Node(u64),
    Cpu(u64),
    Gpu(u64),
}

/// A resolved request. The resources are those of each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) nodes: u32,
    /// The tasks on all nodes.
    pub(super) tasks: u32,
    pub(super) gpus: u32,
    pub(super) cpus: u32,
    pub(super) memory_mib: u64,
}

impl Wanted {
    /// Reads the options. With `is_strict`, this rejects the contradictions that Slurm rejects.
    pub(super) fn read(
        options: &Options,
        is_strict: bool,
        notes: &mut Vec<Problem>,
    ) -> Result<Wanted, Problem> {
        let count = |option| options.read(option, values::count);
        let per_task = options.read("tres-per-task", values::tres)?.unwrap_or_default();
        let mut wanted = Wanted {
            nodes: options.read("nodes", values::nodes)?,
            tasks: count("ntasks")?,
            tasks_per_node: count("ntasks-per-node")?,
            tasks_per_gpu: count("ntasks-per-gpu")?,
            cpus_per_task: count("cpus-per-task")?.or(per_task.cpus),
            cpus_per_gpu: count("cpus-per-gpu")?,
            min_cpus: count("mincpus")?,
            overcommits: options.has("overcommit"),
            whole_nodes: options.has("exclusive") && options.text("exclusive").is_none(),
            ..Wanted::default()
        };
        wanted.read_gpus(options, per_task.gpus, notes)?;
        let kinds = [
            ("mem", Memory::Node as fn(u64) -> Memory),
            ("mem-per-cpu", Memory::Cpu),
            ("mem-per-gpu", Memory::Gpu),
        ];
        for (option, kind) in kinds {
            let Some(mib) = options.read(option, values::mib)? else { continue };
            if wanted.memory.replace(kind(mib)).is_some() && is_strict {
                let text = "--mem, --mem-per-cpu and --mem-per-gpu are mutually exclusive";
                return Err(options.problem(option, text));
            }
        }
        wanted.imply_tasks(options)?;
        if let Some((option, text)) = wanted.contradiction().filter(|_| is_strict) {
            return Err(options.problem(option, text));
        }
        Ok(wanted)
    }

    fn read_gpus(
        &mut self,
        options: &Options,
        tres: Option<values::Gpus>,
        notes: &mut Vec<Problem>,
    ) -> Result<(), Problem> {
        let mut take = |option: &'static str, gpus: Option<values::Gpus>| {
            let values::Gpus { model, count } = gpus?;
            self.model = self.model.take().or(model.map(|model| (option, model)));
            Some(count).filter(|count| *count > 0)
        };
        let gres = take("gres", options.read("gres", values::gres)?.and_then(|gres| gres.gpus));
        let tres = take("tres-per-task", tres);
        let mut read = |option| options.read(option, values::gpus).map(|gpus| take(option, gpus));
        let (per_node, per_socket) = (read("gpus-per-node")?, read("gpus-per-socket")?);
        (self.gpus, self.gpus_per_task) = (read("gpus")?, read("gpus-per-task")?.or(tres));
        if let Some((used, other)) = gres.zip(per_node).filter(|(used, other)| used != other) {
            let text =
                format!("ignored: requests {other} GPUs per node, but --gres requests {used}");
            notes.push(options.problem("gpus-per-node", text));
        }
        let sockets = options.read("sockets-per-node", values::nodes)?.map(|(least, _)| least);
        if per_socket.is_some() && sockets.is_none() {
            return Err(options.problem("gpus-per-socket", "requires --sockets-per-node"));
        }
        let on_sockets =
            per_socket.zip(sockets).map(|(gpus, sockets)| gpus.saturating_mul(sockets));
        self.gpus_per_node = gres.or(per_node).or(on_sockets);
        Ok(())
    }

    /// Derives the counts that follow from the others.
    fn imply_tasks(&mut self, options: &Options) -> Result<(), Problem> {
        let mut per_node = None;
        for option in ["sockets-per-node", "cores-per-socket", "threads-per-core"] {
            if let Some((count, _)) = options.read(option, values::nodes)? {
                per_node = Some(per_node.unwrap_or(1_u32).saturating_mul(count));
            }
        }
        if let (Some((least, most)), None, None) = (self.nodes, self.tasks, self.tasks_per_node) {
            self.tasks = per_node.filter(|_| least == most).map(|each| each.saturating_mul(least));
        }
        let least_tasks = self.tasks.unwrap_or(self.nodes.map_or(1, |(least, _)| least));
        match (self.gpus, self.gpus_per_node, self.gpus_per_task, self.tasks_per_gpu) {
            (Some(gpus), _, Some(each), _) => self.tasks = self.tasks.or(Some(gpus.div_ceil(each))),
            (Some(gpus), _, _, Some(each)) => self.tasks = Some(gpus.saturating_mul(each)),
            (None, Some(gpus), None, Some(each)) => {
                if self.tasks.is_some_and(|tasks| tasks % gpus.saturating_mul(each) != 0) {
                    let text = "times the number of GPUs is not the number of tasks";
                    return Err(options.problem("ntasks-per-gpu", text));
                }
                let implied = self.tasks.map(|tasks| tasks / gpus.saturating_mul(each));
                self.nodes = self.nodes.or(implied.map(|nodes| (nodes, nodes)));
                let least_tasks = self.tasks.unwrap_or(least_tasks);
                self.nodes = self.nodes.map(|(least, most)| {
                    (least.min(least_tasks), most.min(self.tasks.unwrap_or(most)))
                });
                self.tasks = None;
            }
            (None, None, None, Some(_))
                if self.tasks.is_none() && self.nodes.is_none_or(|(least, most)| least < most) =>
            {
                return Err(options.problem(
                    "ntasks-per-gpu",
                    "requires --ntasks, a number of nodes or a GPU option",
                ));
            }
            (None, None, None, Some(each)) => self.gpus = Some(least_tasks.div_ceil(each)),
            _ => {}
        }
        Ok(())
    }

    fn contradiction(&self) -> Option<(&'static str, &'static str)> {
        let (least, most) = self.nodes.unwrap_or((1, u32::MAX));
        let [least, most] = [least, most].map(|nodes| nodes.min(self.tasks.unwrap_or(u32::MAX)));
        let has_gpus = self.gpus.or(self.gpus_per_node).or(self.gpus_per_task).is_some();
        let by_node = self.gpus.zip(self.gpus_per_node);
        let by_task =
            self.tasks.zip(self.gpus_per_task).map(|(tasks, each)| tasks.saturating_mul(each));
        let slots = self.tasks_per_node.map(|each| each.saturating_mul(most));
        let by_tasks = self
            .gpus_per_task
            .zip(self.tasks_per_node)
            .map(|(each, tasks)| each.saturating_mul(tasks));
        let rules = [
            (
                self.tasks_per_gpu.and(self.tasks_per_node).is_some(),
                ("ntasks-per-gpu", "cannot be combined with --ntasks-per-node"),
            ),
            (
                self.gpus_per_node
                    .zip(by_tasks)
                    .is_some_and(|(per_node, by_tasks)| per_node != by_tasks),
                ("gpus-per-task", "times --ntasks-per-node is not the number of GPUs per node"),
            ),
            (
                self.cpus_per_task.and(self.cpus_per_gpu).is_some(),
                ("cpus-per-gpu", "cannot be combined with --cpus-per-task"),
            ),
            (
                matches!(self.memory, Some(Memory::Gpu(_))) && !has_gpus,
                ("mem-per-gpu", "requires a GPU option, such as --gpus"),
            ),
            (
                self.tasks_per_gpu.and(self.gpus_per_task).is_some(),
                ("ntasks-per-gpu", "cannot be combined with --gpus-per-task"),
            ),
            (
                self.gpus.is_some_and(|gpus| gpus < least),
                ("gpus", "is less than the number of nodes"),
            ),
            (
                by_node.is_some_and(|(all, each)| {
                    all % each != 0 || !(least..=most).contains(&(all / each))
                }),
                ("gpus", "is not the number of nodes times the GPUs per node"),
            ),
            (
                self.gpus.zip(by_task).is_some_and(|(all, by_task)| all != by_task),
                ("gpus", "is not the number of tasks times --gpus-per-task"),
            ),
            (
                self.tasks.zip(slots).is_some_and(|(tasks, slots)| tasks > slots),
                ("ntasks", "exceeds the number of nodes times --ntasks-per-node"),
            ),
        ];
        rules.into_iter().find_map(|(is_broken, error)| is_broken.then_some(error))
    }

    /// Replaces all GPU options with a number of GPUs on each node.
    pub(super) fn set_gpus_per_node(&mut self, gpus: u32) {
        (self.gpus, self.gpus_per_node, self.gpus_per_task) = (None, Some(gpus), None);
    }

    /// The number of GPUs that the job needs on all nodes together, if the options determine it.
    pub(super) fn total_gpus(&self) -> Option<u32> {
        let by_task = self.tasks.zip(self.gpus_per_task);
        self.gpus.or(by_task.map(|(tasks, each)| tasks.saturating_mul(each)))
    }

    /// Whether each node's share is the same for any number of nodes, so that the job can start with those that are free.
    pub(super) fn is_elastic(&self) -> bool {
        let has_gpus = self.gpus_per_node.or(self.gpus_per_task).is_some() || self.whole_nodes;
        has_gpus && self.tasks.or(self.gpus).is_none()
    }

    /// The node counts that the options allow. No node is left without a task.
    pub(super) fn node_range(&self) -> (u32, u32) {
        let share = |all: Option<u32>, each: Option<u32>| Some(all?.div_ceil(each?.max(1)).max(1));
        let by_gpus = share(self.total_gpus(), self.gpus_per_node);
        let implied = by_gpus.or(share(self.tasks, self.tasks_per_node));
        let (least, most) = match (self.nodes, implied) {
            (Some((least, most)), _) => by_gpus.map_or((least, most), |nodes| {
                (nodes.clamp(least, most), nodes.clamp(least, most))
            }),
            (None, Some(nodes)) => (nodes, nodes),
            (None, None) if self.tasks.or(self.gpus).is_some() => (1, MAX_NODES),
            (None, None) => (1, 1),
        };
        let tasks = self.tasks.unwrap_or(u32::MAX);
        (least.min(tasks), most.min(tasks))
    }

    /// The size of the job on a number of nodes. `class` is absent if the hardware is unknown.
    pub(super) fn on(&self, nodes: u32, class: Option<&NodeClass>) -> Size {
        let shared_gpus = self.gpus.map(|gpus| gpus.div_ceil(nodes));
        let named_gpus = self.gpus_per_node.or(shared_gpus).unwrap_or(0);
        let by_gpus = (self.tasks_per_gpu.map(|each| each.saturating_mul(named_gpus)))
            .or(self.gpus_per_task.map(|each| named_gpus / each));
        let usual_tasks = self.tasks_per_node.or(by_gpus).unwrap_or(1).max(1);
        let tasks = self.tasks.unwrap_or(usual_tasks.saturating_mul(nodes));
        let own_tasks = tasks.div_ceil(nodes);
        let mut gpus = named_gpus.max(self.gpus_per_task.unwrap_or(0).saturating_mul(own_tasks));
        let slots =
            if self.overcommits { 1 } else { own_tasks.max(self.tasks_per_node.unwrap_or(1)) };
        let by_gpu = self.cpus_per_gpu.filter(|_| self.cpus_per_task.is_none()).unwrap_or(0);
        let mut cpus = (slots.saturating_mul(self.cpus_per_task.unwrap_or(1)))
            .max(by_gpu.saturating_mul(gpus))
            .max(self.min_cpus.unwrap_or(0));
        if let Some(class) = class.filter(|_| self.whole_nodes) {
            (gpus, cpus) = (gpus.max(class.gpus), cpus.max(class.cpus));
        }
        let memory_mib = match self.memory {
            None => 0,
            Some(Memory::Node(0)) => class.map_or(0, |class| class.memory_mib),
            Some(Memory::Node(mib)) => mib,
            Some(Memory::Cpu(mib)) => mib.saturating_mul(cpus.into()),
            Some(Memory::Gpu(mib)) => mib.saturating_mul(gpus.into()),
        };
        Size { nodes, tasks, gpus, cpus, memory_mib }
    }

    /// The size that Slurm chooses on an idle cluster, and the class that it is for. This is the fewest nodes that fit,
    /// or the most if `prefers_more`.
    pub(super) fn fit<'a>(
        &self,
        classes: &[&'a NodeClass],
        prefers_more: bool,
    ) -> Option<(Size, &'a NodeClass)> {
        let (least, most) = self.node_range();
        let most = most.min(classes.iter().map(|class| class.nodes).sum());
        let mut ranked = classes.to_vec();
        ranked.sort_by_key(|class| (class.gpus > 0, std::cmp::Reverse(class.nodes)));
        let fit = |nodes: u32| {
            let mut sizes = ranked.iter().map(|class| (self.on(nodes, Some(class)), *class));
            sizes.find(|(size, class)| size.fits(class) && size.room(classes) >= nodes)
        };
        if prefers_more { (least..=most).rev().find_map(fit) } else { (least..=most).find_map(fit) }
    }
}

impl Size {
    pub(super) fn fits(&self, class: &NodeClass) -> bool {
        self.gpus <= class.gpus
            && (class.cpus == 0 || self.cpus <= class.cpus)
            && (class.memory_mib == 0 || self.memory_mib <= class.memory_mib)
    }

    /// The number of nodes that are large enough.
    fn room(&self, classes: &[&NodeClass]) -> u32 {
        classes.iter().filter(|class| self.fits(class)).map(|class| class.nodes).sum()
    }
}

//! The resources of a record, in Slurm's terms.

use rowen_api::v1::{Resources, Task};

use super::{Part, Record};
use crate::value::Value;

impl Record<'_> {
    /// The resources of the record's first worker.
    fn resources(&self) -> Option<&Resources> {
        self.job.gang_of(self.first_rank())?.resources.as_ref()
    }

    fn each(&self, value: impl Fn(&Resources) -> u64) -> u64 {
        self.resources().map_or(0, value)
    }

    /// The sum of a resource, if the record covers workers of different sizes.
    fn total_of_roles(&self, value: impl Fn(&Resources) -> u64) -> Option<u64> {
        let is_whole = matches!(self.part, Part::Job)
            && self.component.is_none()
            && !self.spec.roles.is_empty();
        let of_task = |task: &Task| self.job.gang_of(task.rank)?.resources.as_ref().map(&value);
        is_whole.then(|| match self.workers() {
            [] => self.spec.total(&value),
            tasks => tasks.iter().filter_map(of_task).sum(),
        })
    }

    fn own_number(&self, name: &str) -> Option<u64> {
        self.own(name)?.parse::<u32>().ok().map(u64::from)
    }

    /// An amount that the job has requested, but that the cluster does not reserve.
    fn unclaimed(&self, name: &str) -> Option<u64> {
        self.attribute(name)?.parse::<u32>().ok().map(u64::from)
    }

    /// The number of workers, each of which counts as a node.
    pub(crate) fn nodes(&self) -> u64 {
        match (self.part, &self.component, self.workers().len()) {
            (Part::Step(step), ..) => step.workers.into(),
            (_, Some((_, ranks)), 0) => ranks.len() as u64,
            (_, None, 0) => self.spec.workers.into(),
            (.., workers) => workers as u64,
        }
    }

    pub(crate) fn task_count(&self) -> u64 {
        let per_node = self
            .own_number("SLURM_NTASKS_PER_NODE")
            .unwrap_or(self.spec.processes_per_worker.max(1).into());
        match self.part {
            Part::Job => self.own_number("SLURM_NTASKS").unwrap_or(per_node * self.nodes()),
            Part::Script => 1,
            Part::Step(step) => step.tasks.into(),
        }
    }

    pub(crate) fn cpus_per_task(&self) -> u64 {
        self.own_number("SLURM_CPUS_PER_TASK").unwrap_or(1)
    }

    /// A job that claims no CPUs counts as having one on each node.
    pub(crate) fn cpus_per_node(&self) -> u64 {
        self.unclaimed("cpus-per-node").unwrap_or(self.each(|each| each.cpus.max(1).into()))
    }

    pub(crate) fn cpus(&self) -> u64 {
        self.total_of_roles(|each| each.cpus.max(1).into())
            .unwrap_or(self.cpus_per_node() * self.nodes())
    }

    pub(crate) fn gpus(&self) -> u64 {
        match self.part {
            Part::Step(step) => step.gpus.into(),
            _ => self
                .total_of_roles(|each| each.gpus.into())
                .unwrap_or(self.each(|each| each.gpus.into()) * self.nodes()),
        }
    }

    pub(crate) fn memory_per_node_mib(&self) -> u64 {
        self.unclaimed("memory-per-node").unwrap_or(self.each(|each| each.memory_mib))
    }

    pub(crate) fn memory_per_cpu_mib(&self) -> Option<u64> {
        self.own_number("SLURM_MEM_PER_CPU")
    }

    /// The memory as it was requested: for each CPU or for each node.
    pub(crate) fn min_memory(&self) -> Value {
        Value::Memory(self.memory_per_cpu_mib().unwrap_or(self.memory_per_node_mib()))
    }

    /// The GPUs of each node, such as `gres/gpu:h100:4`.
    pub(crate) fn tres_per_node(&self) -> Option<String> {
        let each = self.resources().filter(|each| each.gpus > 0)?;
        Some(format!("gres/{}", crate::nodes::gres(&each.gpu_model, each.gpus as usize)))
    }

    /// The totals, such as `cpu=8,mem=16G,node=1,billing=8,gres/gpu=2`. Accounting records sort them by name.
    pub(crate) fn tres(&self, is_sorted: bool) -> String {
        let memory = self
            .total_of_roles(|each| each.memory_mib)
            .unwrap_or(self.memory_per_node_mib() * self.nodes());
        let all = [
            Some(format!("cpu={}", self.cpus())),
            (memory > 0).then(|| format!("mem={}", Value::Memory(memory))),
            Some(format!("node={}", self.nodes())),
            matches!(self.part, Part::Job).then(|| format!("billing={}", self.cpus())),
            (self.gpus() > 0).then(|| format!("gres/gpu={}", self.gpus())),
        ];
        let mut all: Vec<String> = all.into_iter().flatten().collect();
        if is_sorted {
            all.sort();
        }
        all.join(",")
    }

    /// Like [`Record::tres`], but empty until the job starts.
    pub(crate) fn allocated_tres(&self, is_sorted: bool) -> String {
        if self.start_ms() == 0 { String::new() } else { self.tres(is_sorted) }
    }
}

//! Divides a worker's CPUs and GPUs among the tasks of a step, as `--cpu-bind` and `--gpu-bind` request.
//!
//! srun(1) defines the options. This module performs no I/O.

use rowen_api::v1::{DesiredStep, Launch};
use rowen_text::binding::{Bind, CPU_BIND, CpuBind, GPU_BIND, GpuBind, Ids, Unit, mask_text};

use super::{
    Binding, Bound,
    cpus::{self, Cpu},
};

/// The part of a step that runs on one worker.
pub(crate) struct Step<'a> {
    worker: &'a Binding,
    step: &'a DesiredStep,
    pub(crate) cpu: Bind<CpuBind>,
    pub(crate) gpu: Bind<GpuBind>,
}

impl<'a> Step<'a> {
    /// Reads the options from the variables of `launch`. Invalid values are ignored: `srun` has warned about them.
    pub(crate) fn new(worker: &'a Binding, step: &'a DesiredStep, launch: &Launch) -> Step<'a> {
        // Without cpusets, the steps of different jobs would all choose the same CPUs.
        let cpu = launch.env.get(CPU_BIND).filter(|_| !worker.cpus.is_empty());
        let cpu = cpu.and_then(|text| text.parse().ok()).unwrap_or_default();
        let gpu = launch.env.get(GPU_BIND).and_then(|text| text.parse().ok());
        let mut gpu: Bind<GpuBind> = gpu.unwrap_or_default();
        let each = launch.gpus_per_task.or(Some(step.gpus_per_task).filter(|each| *each > 0));
        if gpu.kind.is_none() || each == Some(0) {
            gpu.kind = each.map(GpuBind::PerTask);
        }
        Step { worker, step, cpu, gpu }
    }

    /// Whether the step chooses CPUs that concurrent steps must avoid.
    pub(crate) fn claims_cpus(&self) -> bool {
        matches!(self.cpu.kind, Some(CpuBind::To(Unit::Thread | Unit::Core)))
    }

    /// Binds each task. `taken` lists the CPUs that the worker's other steps have claimed.
    pub(crate) fn bind(&self, taken: &[u32]) -> Result<Vec<Bound>, String> {
        let mut tasks = vec![Bound::default(); self.step.tasks as usize];
        // GPUs follow CPUs that the user has listed. Otherwise, CPUs follow GPUs.
        for (local, task) in (0..).zip(&mut tasks) {
            task.cpus = self.listed_cpus(local)?;
        }
        self.assign_gpus(&mut tasks)?;
        match self.cpu.kind {
            Some(CpuBind::To(unit)) => self.bind_to(unit, &mut tasks, taken.to_vec()),
            None => self.bind_near_gpus(&mut tasks),
            Some(_) => {}
        }
        for task in &mut tasks {
            if self.gpu.kind == Some(GpuBind::Closest) {
                let closest = self.step.gpus.iter().filter(|gpu| self.is_near(**gpu, &task.cpus));
                let closest: Vec<u32> = closest.copied().collect();
                if !closest.is_empty() {
                    task.gpus = closest;
                }
            }
            task.reports_cpus = self.cpu.verbose;
            if self.gpu.verbose {
                let mask = |gpus: &[u32]| mask_text(&gpus.iter().copied().collect());
                let (own, all) = (mask(&task.gpus), mask(&self.step.gpus));
                task.notes += &format!("gpu-bind: usable_gres={own}; bit_alloc={all}\n");
            }
        }
        Ok(tasks)
    }

    /// The CPUs that a map or a mask names for a task. Empty if it names none.
    fn listed_cpus(&self, local: u32) -> Result<Ids, String> {
        let all = self.worker.cpu_ids();
        let outside = || {
            format!(
                "cpu-bind: CPU binding outside of job step allocation, allocated CPUs are: {}; \
                 use --cpu-bind=cores, or request all CPUs of the node",
                mask_text(&all)
            )
        };
        let nodes: Ids = match &self.cpu.kind {
            Some(CpuBind::Cpus(list)) => {
                return Some(list.of(local).clone())
                    .filter(|own| own.is_subset(&all))
                    .ok_or_else(outside);
            }
            Some(CpuBind::NumaNodes(list)) => list.of(local).clone(),
            Some(CpuBind::NumaNodeByRank) => [local].into(),
            _ => return Ok(Ids::new()),
        };
        let nodes: Ids = nodes.iter().map(|numa| numa % self.worker.numa_nodes.max(1)).collect();
        Some(self.cpus_where(|cpu| nodes.contains(&cpu.numa)))
            .filter(|own| !own.is_empty())
            .ok_or_else(outside)
    }

    fn assign_gpus(&self, tasks: &mut [Bound]) -> Result<(), String> {
        let all = &self.step.gpus;
        // The number of tasks that each GPU can still take.
        let mut room = vec![1; all.len()];
        if let Some(GpuBind::Single(tasks_per_gpu)) = self.gpu.kind {
            room.fill(tasks_per_gpu);
        }
        for (local, task) in tasks.iter_mut().enumerate().filter(|_| !all.is_empty()) {
            let mut take = || {
                let open = (0..all.len()).filter(|at| room[*at] > 0);
                let at = open.min_by_key(|at| !self.is_near(all[*at], &task.cpus))?;
                room[at] -= 1;
                Some(all[at])
            };
            task.gpus = match &self.gpu.kind {
                None | Some(GpuBind::None | GpuBind::Closest) => all.clone(),
                Some(GpuBind::Single(_)) => vec![take().unwrap_or(all[local % all.len()])],
                Some(GpuBind::PerTask(each)) => {
                    let own: Option<Vec<u32>> = (0..*each).map(|_| take()).collect();
                    own.ok_or(
                        "gpu-bind: the step has too few GPUs on this node; use --gpus-per-task",
                    )?
                }
                Some(GpuBind::Gpus(list)) => {
                    let own = list.of(local as u32).iter().map(|at| all.get(*at as usize).copied());
                    own.collect::<Option<Vec<u32>>>().filter(|own| !own.is_empty()).unwrap_or_else(|| {
                        // Slurm does the same.
                        task.notes += "gpu-bind: the list names a GPU that the step does not have; binding to its first GPU\n";
                        vec![all[0]]
                    })
                }
            };
        }
        Ok(())
    }

    /// Gives each task its own CPUs near its GPUs, and widens them to whole units.
    fn bind_to(&self, unit: Unit, tasks: &mut [Bound], mut taken: Vec<u32>) {
        let unit_of = |cpu: &Cpu| match unit {
            Unit::Thread => cpu.id,
            Unit::Core => cpu.core,
            Unit::Socket => cpu.socket,
            Unit::NumaNode => cpu.numa,
        };
        for (local, task) in tasks.iter_mut().enumerate() {
            let (near, count) = (self.near(local, task), self.step.cpus_per_task.max(1));
            let own = cpus::pick(&self.worker.cpus, &taken, &near, count);
            let units: Ids =
                self.worker.cpus.iter().filter(|cpu| own.contains(&cpu.id)).map(unit_of).collect();
            task.cpus = self.cpus_where(|cpu| units.contains(&unit_of(cpu)));
            taken.extend(if unit == Unit::Core { &task.cpus } else { &own });
        }
    }

    /// The default: a task with only some of the worker's GPUs runs on the worker's CPUs in their NUMA nodes.
    fn bind_near_gpus(&self, tasks: &mut [Bound]) {
        let worker = self.worker;
        let is_closest = self.gpu.kind == Some(GpuBind::Closest);
        let near = |(local, task): (usize, &Bound)| match is_closest {
            true => self.near(local, task),
            false => self.numa_of(&task.gpus),
        };
        let local: Vec<Ids> = tasks
            .iter()
            .enumerate()
            .map(near)
            .map(|near| cpus::local(&worker.cpus, &near, &worker.gpu_numa))
            .collect();
        for (task, own) in tasks.iter_mut().zip(&local) {
            if own.len() == worker.cpus.len() {
                continue;
            }
            // Few of the worker's CPUs are near its GPUs if other jobs had taken them. Binding would then crowd the task.
            let gpus = worker.gpu_numa.keys().filter(|gpu| self.is_near(**gpu, own)).count();
            let fair_share = worker.cpus.len() * gpus / worker.gpu_numa.len().max(1);
            let neighbors = local.iter().filter(|other| *other == own).count();
            let needed = fair_share.max(neighbors * self.step.cpus_per_task as usize);
            if own.len() >= needed {
                task.cpus.clone_from(own);
            }
        }
    }

    /// The NUMA nodes of the GPUs that a task is expected to use. Tasks that see all GPUs use them in the order of their
    /// ranks.
    fn near(&self, local: usize, task: &Bound) -> Vec<Option<u32>> {
        if task.gpus.is_empty() || task.gpus != self.step.gpus {
            return self.numa_of(&task.gpus);
        }
        let start = |local: usize| local * task.gpus.len() / self.step.tasks as usize;
        self.numa_of(&task.gpus[start(local)..start(local + 1).max(start(local) + 1)])
    }

    fn numa_of(&self, gpus: &[u32]) -> Vec<Option<u32>> {
        gpus.iter().map(|gpu| self.worker.gpu_numa.get(gpu).copied()).collect()
    }

    /// Whether any of `cpus` is in the NUMA node of `gpu`.
    fn is_near(&self, gpu: u32, cpus: &Ids) -> bool {
        let numa = self.worker.gpu_numa.get(&gpu);
        self.worker.cpus.iter().any(|cpu| Some(&cpu.numa) == numa && cpus.contains(&cpu.id))
    }

    fn cpus_where(&self, is_wanted: impl Fn(&Cpu) -> bool) -> Ids {
        self.worker.cpus.iter().filter(|cpu| is_wanted(cpu)).map(|cpu| cpu.id).collect()
    }
}

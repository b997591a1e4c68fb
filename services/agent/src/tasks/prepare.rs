//! Converts a desired task to the inputs of its shim.

use std::path::PathBuf;

use anyhow::Context as _;
use rowen_api::{accounts::is_buyers, v1};

use super::{Tasks, launch_files::LaunchFiles, separation::Separation, shares, shims, task_dir};
use crate::{
    agent_dir::ENDLESS_LEASE,
    binding, container,
    core::{Core, TaskKey},
    env,
    gpus::Gpus,
    launch::{limits, outputs, root_buyers, script},
    spec::{OwnerKind, Spec},
    user, wire,
};

const LOG_MAX_BYTES: u64 = 16 << 20;
const LOG_KEEP: u32 = 3;

impl Tasks {
    /// The directory, spec, files and ports of a task that is about to start. Nothing is written yet.
    pub(super) fn prepare(
        &mut self,
        key: TaskKey,
        core: &Core,
        gpus: &Gpus,
    ) -> anyhow::Result<(PathBuf, Spec, LaunchFiles, Vec<u16>)> {
        let task = self.wanted.get(&key).context("no longer assigned to this node")?;
        if let Some(gpu) = task.gpus.iter().find(|gpu| !gpus.uuids().contains_key(gpu)) {
            anyhow::bail!("gpus: {gpu} is not on this node, which has {}", gpus.uuids().len());
        }
        let pod_slot = self.pod_slot(task)?;
        let owner = wire::owner(task.owner.as_ref());
        let notice_url =
            self.notices.new_url().context("cannot create the preemption notice URL")?;
        let mut ports = Vec::new();
        let mut port = 0;
        if owner.kind != OwnerKind::Job || task.has_port {
            port = self.ports.lend().context("port")?;
            ports.push(port);
        }
        if let (0, Some(rendezvous)) = (task.rank, &task.rendezvous) {
            ports.extend(u16::try_from(rendezvous.port));
        }
        let dir =
            task_dir::reserve(&self.dir.tasks, &mut self.dirs, &task_dir::name(&owner, task.rank));
        // The SSH server of a lease owns no GPUs, so that the buyer's jobs can be placed on them. It can access all of
        // them.
        let is_ssh = owner.kind == OwnerKind::Lease;
        let seeing = is_ssh.then(|| v1::DesiredTask { gpus: gpus.present(), ..task.clone() });
        // The processes of a batch job with roles see their ranks in the whole job.
        let ranked = (task.first_rank > 0)
            .then(|| v1::DesiredTask { rank: task.first_rank + task.rank, ..task.clone() });
        let seeing = seeing.as_ref().or(ranked.as_ref()).unwrap_or(task);
        let (script, args) = match is_ssh {
            true => (Some(include_str!("../ssh.sh")), vec![dir.display().to_string()]),
            false => (self.texts.get(&task.script)?, task.command.clone()),
        };
        let command =
            script.map_or_else(|| args.clone(), |text| script::command(text, &args, &dir));
        // NCCL connects the workers on one node through CUDA IPC, for which each must be able to open the others' GPUs.
        let of_job = core.job_gpus(&key).into_iter().map(|gpu| gpu.0);
        let open = gpus.in_bus_order(if is_ssh { seeing.gpus.clone() } else { of_job.collect() });
        let hidden = gpus.others(&open);
        let request = binding::Request { cpus: task.cpus, gpus: &seeing.gpus, job_gpus: &open };
        let binding = self.binder.bind(&request, &self.taken_cpus());
        let node = env::Node {
            name: &self.config.node,
            addr: &self.config.addr,
            name_resolves: self.name_resolves.get() == Some(&true),
            gpu_uuids: gpus.uuids(),
            open_gpus: hidden.is_some().then_some(&open[..]),
            notice_url: &notice_url,
            simulated: self.config.simulate.is_some(),
            base: &self.inherited,
            brought: &self.texts.environment(&task.environment)?,
        };
        let lists = env::host_lists(seeing, &node, &dir);
        let locals = 0..wire::processes(task);
        let name = dir.file_name().unwrap_or_default();
        let mut cgroups = self.cgroups.folders.iter().map(|parent| parent.join(name));
        let channel = if self.config.keep_imex_channels { 0 } else { task.imex_channel };
        let mut spec = Spec {
            boot_id: self.dir.boot_id.clone(),
            allocation: key.allocation,
            rank: key.rank,
            incarnation: key.epoch.incarnation,
            index: key.epoch.index,
            owner,
            signals_main_only: task.signals_main_only,
            port_range: self.config.task_ports,
            active_environment: env::active_environment(task, &node),
            tenant: task.tenant.clone(),
            person: task.user.clone(),
            gpus: task.gpus.clone(),
            gpu_milli: task.gpu_milli,
            share_mib: shares::amount_mib(&gpus.discovered, &task.gpus, task.gpu_milli),
            max_processes: limits::processes(seeing, gpus.uuids().len()),
            command,
            container: None,
            container_template: None,
            hosts: env::hosts_by_rank(task, &node),
            addresses: env::addresses_by_rank(task),
            working_dir: task.working_dir.clone(),
            user: None,
            processes: locals
                .map(|local| env::build(seeing, &node, &lists, &dir, port, local))
                .collect(),
            notice_ms: wire::failure_notice_ms(task),
            preemption_notice_ms: task.failure_notice_ms.map(|_| task.notice_ms),
            tolerance_ms: task.tolerance_ms,
            guest_agent: self.config.guest.as_ref().map(|_| std::process::id()),
            lease_file: if task.firm {
                self.dir.path.join(ENDLESS_LEASE)
            } else {
                self.dir.lease_file()
            },
            cgroup: cgroups.next(),
            more_cgroups: cgroups.collect(),
            binding,
            cpus: task.cpus,
            memory_mib: task.memory_mib,
            port,
            probe: wire::probe(task),
            found: match is_ssh {
                true => user::login(self.accounts.select(task)),
                false => self.found(&task.gpus, core, gpus),
            },
            hidden: hidden.unwrap_or_default(),
            isolation: gpus.isolator.of_task(name, &open, channel),
            outputs: outputs::of(seeing, &self.config.node),
            log_max_bytes: LOG_MAX_BYTES,
            log_keep: LOG_KEEP,
            role: wire::role(task),
            pod_slot,
        };
        spec.isolation.peer_group = core.task(&key).and_then(|task| task.peer_group);
        spec.processes.iter_mut().for_each(crate::driver_root::extend_paths);
        env::add_adapters(&mut spec, task);
        self.add_container(&mut spec, task, &open, gpus);
        let files = LaunchFiles {
            task: task.clone(),
            is_ssh,
            script: script.map(str::to_owned),
            lists,
            program: self.config.shim.clone(),
            agent_dir: self.dir.path.clone(),
        };
        Ok((dir, spec, files, ports))
    }

    fn pod_slot(&self, task: &v1::DesiredTask) -> anyhow::Result<Option<crate::pods::Slot>> {
        if task.pod_namespace.is_empty() {
            return Ok(None);
        }
        let paths =
            self.config.kubernetes.as_ref().context("the agent needs --kubelet-dir to run pods")?;
        Ok(Some(paths.slot(task)))
    }

    fn add_container(&self, spec: &mut Spec, task: &v1::DesiredTask, open: &[u32], gpus: &Gpus) {
        let runtime = self.config.container_runtime.clone();
        let real = open.iter().filter(|_| self.config.simulate.is_none());
        let uuids = real.filter_map(|gpu| gpus.uuids().get(gpu).cloned()).collect();
        let template = container::Container::template(runtime, uuids, &self.inherited);
        spec.container = container::choose(&mut spec.processes, task, &template);
        spec.container_template = Some(template).filter(|template| template.runtime.is_some());
    }

    /// The CPUs that running tasks are bound to.
    fn taken_cpus(&self) -> Vec<u32> {
        let running = self.handles.values().filter(|handle| handle.stops.is_some());
        running.flat_map(|handle| &handle.cpus).copied().collect()
    }

    /// The other launch inputs of a task that was just prepared.
    pub(super) fn needs(&mut self, key: TaskKey, core: &Core) -> shims::Needs {
        let task = &self.wanted[&key];
        // Kubernetes decides which user a pod runs as.
        let has_user = task.pod_namespace.is_empty();
        // For 0.6.0: the jobs and shells of a lease from before the upgrade already share the node's `/tmp`.
        let is_earlier = task.account.as_ref().is_some_and(|account| account.is_earlier);
        shims::Needs {
            user: self.accounts.select(task).filter(|_| has_user),
            separation: Separation {
                is_required: has_user && is_buyers(task) && root_buyers::is_forbidden(&self.config),
                is_earlier,
                is_buyers: is_buyers(task),
                node: self.mounts.clone(),
            },
            scope: self.cgroups.scope.clone(),
            working_dir_is_default: task.working_dir_is_default,
            account_env: env::account_overrides(task),
            secrets: task.secrets.clone(),
            files: self.sources.watch(task),
            cache: self.cache.clone(),
            kernels: self.warm.kernels.clone(),
            cached: self.cached.clone(),
            lease: self.lease.clone(),
            turns: self.turns.clone(),
            checks: self.checks.gate(&key, task, core),
        }
    }

    /// The check result for the GPUs of a task that starts now. Empty if other tasks use them, because the driver
    /// cannot check them then. If several tasks start together on one GPU, the first counts as alone.
    fn found(&self, task_gpus: &[u32], core: &Core, gpus: &Gpus) -> String {
        let others = core.tasks().iter();
        let mut others =
            others.filter(|(key, task)| task.lives() && self.handles.contains_key(key));
        let is_shared =
            others.any(|(_, other)| other.gpus.iter().any(|gpu| task_gpus.contains(&gpu.0)));
        if is_shared { String::new() } else { gpus.handover.found(task_gpus).to_owned() }
    }
}

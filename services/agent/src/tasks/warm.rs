//! Owns the background work that shortens starts: serving peers, prefetching files and saving compiled kernels.

use std::path::Path;

use anyhow::Context;
use rowen_api::v1::{AgentMessage, CachePlan, DesiredTask, PeerAccess};
use tokio::{sync::mpsc, task::JoinSet};

use crate::{
    Config,
    discover::Gpu,
    launch::cache::{
        Cache, PeerServer,
        kernels::{self, Kernels},
    },
    spec::Spec,
    user, wire,
};

pub(crate) struct Warm {
    cache: Cache,
    pub(super) kernels: Kernels,
    server: Option<PeerServer>,
    /// A stream that has not delivered a plan yet. Messages about peers wait for the first plan.
    new_stream: Option<mpsc::Sender<AgentMessage>>,
    /// The number of the last plan on the current stream.
    pub(crate) plan_seq: u64,
    plan: CachePlan,
    prefetch: JoinSet<()>,
    maintenance: JoinSet<()>,
}

impl Warm {
    pub(super) fn open(
        config: &Config,
        cache: &mut Cache,
        agent_dir: &Path,
    ) -> anyhow::Result<Warm> {
        let server = config.peers.map(|peers| cache.serve_peers(&config.addr, peers)).transpose();
        Ok(Warm {
            server: server
                .context("peer-port: cannot listen on the TCP port; choose a free one")?,
            kernels: Kernels::open(cache.clone(), agent_dir)
                .context("dir: cannot read the kernel caches")?,
            cache: cache.clone(),
            new_stream: None,
            plan_seq: 0,
            plan: CachePlan::default(),
            prefetch: JoinSet::new(),
            maintenance: JoinSet::new(),
        })
    }

    /// Call this after the running tasks have been adopted.
    pub(super) fn start(&mut self) {
        self.maintenance.spawn(self.kernels.clone().maintain());
    }

    pub(crate) fn peer_access(&self) -> Option<PeerAccess> {
        self.server.as_ref().map(|server| server.access.clone())
    }

    /// Records a new stream to the leader, or the end of the stream.
    pub(crate) fn set_stream(&mut self, stream: Option<mpsc::Sender<AgentMessage>>) {
        self.cache.offers().disconnect();
        (self.new_stream, self.plan_seq) = (stream.filter(|_| self.server.is_some()), 0);
    }

    pub(super) fn follow(&mut self, plan: CachePlan) {
        if let Some(stream) = self.new_stream.take() {
            self.cache.offers().connect(stream);
        }
        if plan.prefetch != self.plan.prefetch {
            self.prefetch = JoinSet::new();
            self.prefetch.spawn(self.cache.clone().prefetch(plan.prefetch.clone()));
        }
        (self.plan_seq, self.plan) = (plan.seq, plan);
    }

    /// Whether the node has, or is about to fetch, files that a buyer must not read.
    pub(crate) fn has_private_files(&self) -> bool {
        let mut planned = self.plan.prefetch.iter().filter_map(|keyed| keyed.file.as_ref());
        self.kernels.are_present()
            || self.cache.has_private_files()
            || planned.any(|file| file.private)
    }

    /// Points the compilers of an instance at its kernel cache, except where the filler sets their variables itself.
    pub(super) fn add_kernel_cache(
        &self,
        spec: &mut Spec,
        task: &DesiredTask,
        gpus: &[Gpu],
        user: Option<&user::Name>,
    ) {
        let is_set = |name: &str| task.env.contains_key(name) || task.secrets.contains_key(name);
        let is_hidden =
            spec.container.as_ref().is_some_and(|container| !container.mounts_folders());
        if task.kernel_key.is_empty() || is_hidden || is_set(kernels::VARIABLE) {
            return;
        }
        let gpu = gpus.iter().find(|gpu| task.gpus.contains(&gpu.ordinal));
        let key = kernels::local_key(&task.kernel_key, gpu, user);
        self.kernels.acquire(wire::key(task), &key);
        let dir = self.kernels.path(&key).display().to_string();
        for env in &mut spec.processes {
            let unset = kernels::COMPILERS.into_iter().filter(|(name, _)| !is_set(name));
            env.extend(unset.map(|(name, part)| (name.to_owned(), format!("{dir}/{part}"))));
            env.insert(kernels::VARIABLE.to_owned(), dir.clone());
        }
    }
}

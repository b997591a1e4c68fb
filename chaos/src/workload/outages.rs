//! A scripted outage in a cluster that has converged. Without other faults, its outcome is certain:
//!
//! - Running jobs continue, even if one node reconnects late.
//! - A job stops at its time limit.
//! - Afterward, a node that is cut off is lost about as quickly as it would be without witnesses.

use rowen_state::{
    command::Command,
    model::JobId,
    scheduler::{
        jobs::{JobSpec, JobState, Resources},
        nodes::{Allocation, Liveness},
        timing::Timing,
    },
};

use crate::{
    checks::invariant::Invariant,
    world::{World, message::MachineAt},
};

/// A program that runs until it is stopped.
pub(crate) const ENDLESS: &str = "endless";
/// The percentage of eligible simulations that run the outage.
const PLAYED_PERCENT: u64 = 40;
/// The time for the jobs to preempt fillers and start.
const START_MS: u64 = 20_000;
const NOTICE_MS: u64 = 1_000;
/// With a shorter timeout, or a lower admission rate, reconnecting alone can take longer than the timeout.
const LEAST_TIMEOUT_MS: u64 = 8_000;
const LEAST_AGENTS_PER_S: u64 = 5;

impl World {
    /// Randomly runs the outage, and returns whether it did. If so, the cluster must converge again.
    pub(crate) async fn may_outlast(&mut self) -> bool {
        let cluster = self.control.core.cluster();
        let Some(timing) = cluster.meta().timing.filter(|one| one.earlier.is_none()) else {
            return false;
        };
        let timing = timing.timing;
        let is_fit =
            cluster.nodes().values().all(|node| node.is_guest() || node.witnessing.protects())
                && timing.node_lease_ms >= LEAST_TIMEOUT_MS
                && self.timing.agents_per_s.is_none_or(|rate| rate >= LEAST_AGENTS_PER_S);
        if !is_fit || !self.context.rng.chance(PLAYED_PERCENT) {
            return false;
        }
        let names = [None, Some(START_MS + timing.node_lease_ms)].map(|time_limit_ms| {
            let plain = self.small_job(Resources { gpus: 1, ..Resources::default() });
            let command = vec![ENDLESS.into()];
            let spec =
                JobSpec { command, time_limit_ms, notice_ms: NOTICE_MS, required: None, ..plain };
            let name = spec.name.clone();
            self.begin(Command::SubmitJob(spec));
            name
        });
        self.go_on_for(START_MS).await;
        let jobs = self.control.core.cluster().jobs();
        let ids =
            names.map(|name| jobs.values().find(|job| job.spec.name == name).map(|job| job.id));
        if let [Some(endless), Some(limited)] = ids.map(|id| self.running(id?)) {
            self.outlast(timing, &endless, &limited).await;
        }
        ids.into_iter().flatten().for_each(|id| self.begin(Command::CancelJob(id)));
        true
    }

    async fn outlast(&mut self, timing: Timing, endless: &Allocation, limited: &Allocation) {
        let Timing { node_lease_ms, heartbeat_ms, kill_ms, .. } = timing;
        let (late, outage_ms) = (self.place(endless), START_MS + 3 * node_lease_ms);
        self.count("scripted outage", None);
        self.isolate(0..self.machines.len(), outage_ms);
        self.cut_for(late, (true, true), outage_ms + 3 * node_lease_ms / 2);
        self.machines[late].link.keeps_peers = true;
        self.go_on_for(outage_ms - 1_000).await;
        self.expect(!self.is_undisturbed(limited), "a job outlived its time limit in an outage");
        self.go_on_for(5 * node_lease_ms).await;
        let now = self.control.core.cluster().allocations().get(endless.id);
        let goes_on = self.is_undisturbed(endless) && now.is_some_and(|now| now.stop.is_none());
        self.expect(goes_on, "an outage stopped a job");

        let node = self
            .control
            .core
            .cluster()
            .nodes()
            .get(self.machines[late].node)
            .expect("it has a task");
        let owners = node
            .owners()
            .into_iter()
            .filter_map(|id| self.control.core.cluster().allocations().get(id));
        let notice_ms = owners.map(|owner| owner.notice_ms).max().unwrap_or(0);
        let usual_ms = node_lease_ms + (notice_ms + kill_ms).max(heartbeat_ms) + 2_000;
        self.cut_for(late, (true, true), usual_ms + 1_000);
        self.machines[late].link.keeps_peers = true;
        self.go_on_for(usual_ms).await;
        let node = self.control.core.cluster().nodes().get(self.machines[late].node);
        let is_lost = node.is_some_and(|node| node.liveness == Liveness::Lost);
        self.expect(is_lost, "a node that is cut off was not lost in the usual time");
    }

    fn running(&self, id: JobId) -> Option<Allocation> {
        let cluster = self.control.core.cluster();
        let job = cluster.jobs().get(id).filter(|job| job.state == JobState::Running)?;
        cluster.allocations().get(job.allocation?).cloned()
    }

    fn place(&self, of: &Allocation) -> MachineAt {
        self.machine_of(of.tasks[0].node).at
    }

    fn is_undisturbed(&self, of: &Allocation) -> bool {
        self.machines[self.place(of)].undisturbed().any(|key| key.allocation == of.id.0)
    }

    fn expect(&mut self, holds: bool, what: &str) {
        if self.context.findings.is_empty() {
            self.context.check(Invariant::OutlastsOutage, (!holds).then(|| what.to_owned()));
        }
    }
}

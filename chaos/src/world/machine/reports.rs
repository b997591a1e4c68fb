//! Probes a simulated agent's tasks and builds its reports to the leader.

use std::collections::BTreeMap;

use rowen_agent::core::{Phase, Task, TaskKey};
use rowen_state::{
    model::{AllocationId, Epoch, NodeId},
    scheduler::nodes::{InstanceReport, TaskPhase, TaskReport},
};

use super::{Agent, Disk, Shim};

impl Agent {
    /// Probes every running instance that has a probe.
    pub(super) fn probe(&mut self, shims: &BTreeMap<TaskKey, Shim>, now_ms: u64) {
        self.probed.retain(|key, _| shims.contains_key(key));
        for (key, shim) in shims.iter().filter(|(_, shim)| shim.phase == Phase::Running) {
            let is_up = self
                .core
                .task(key)
                .is_some_and(|task| matches!(task.phase, Phase::Running | Phase::Ready));
            let Some(passes) = shim.answers.filter(|_| is_up).map(|answers| answers.passes(now_ms))
            else {
                continue;
            };
            if self.probed.insert(*key, passes) != Some(passes) {
                if passes {
                    self.core.observe(*key, Phase::Ready);
                }
                self.core.report_again(*key);
            }
        }
    }

    /// Adds the probe's result and the node's cached files to a report.
    pub(super) fn with_probe(&self, report: TaskReport, key: TaskKey, disk: &Disk) -> TaskReport {
        let has_files = self.told.get(&key).is_some_and(|told| !told.files.is_empty());
        let more = InstanceReport {
            probe_got: (self.probed.get(&key) == Some(&false)).then(|| "no answer".to_owned()),
            cached: has_files.then(|| disk.cached.iter().copied().collect()),
        };
        TaskReport { instance: report.phase.up().then(|| Box::new(more)), ..report }
    }
}

/// Builds a task's status report for the leader.
pub(super) fn report(node: NodeId, key: TaskKey, task: &Task) -> TaskReport {
    let (phase, message) = match &task.phase {
        Phase::Starting => (TaskPhase::Bound, String::new()),
        Phase::Running => (TaskPhase::Running, String::new()),
        Phase::Ready => (TaskPhase::Ready, String::new()),
        Phase::Exited { code, message, .. } => (TaskPhase::Exited { code: *code }, message.clone()),
        Phase::Lost { message, .. } => (TaskPhase::Lost, message.clone()),
    };
    TaskReport {
        node,
        allocation: AllocationId(key.allocation),
        rank: key.rank,
        epoch: Epoch { incarnation: key.epoch.incarnation, index: key.epoch.index },
        phase,
        port: task.port,
        message,
        usage: None,
        instance: None,
        ended_ms: Default::default(),
        steps: Default::default(),
        cause: None.into(),
    }
}

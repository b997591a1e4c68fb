//! Injects the faults that health checks detect, and simulates the operator's repair command, which is a power cycle.

use std::{sync::Arc, time::Duration};

use rowen_server::RepairCommand;
use rowen_state::model::NodeId;

use crate::{
    checks::invariant::Invariant,
    report::coverage::Milestone,
    world::{
        World,
        inbox::{Arrived, Inbox},
        rng::Rng,
    },
};

/// The command cuts the power at once, and exits a few seconds later. Sometimes it reports an error nevertheless.
pub(super) fn repair_command(inbox: Inbox) -> RepairCommand {
    Arc::new(move |view, node| {
        inbox.push(Arrived::Repair { node });
        let mut rng = Rng::new(view.applied());
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(rng.between(500, 5_000))).await;
            rng.chance(10).then(|| "exit status: 1".to_owned())
        })
    })
}

impl World {
    pub(super) fn health_fault(&mut self, rng: &mut Rng) {
        let (now_ms, for_ms) = (self.context.now_ms, rng.between(3_000, 30_000));
        if rng.chance(20) {
            return self.unmount(for_ms);
        }
        let machine = rng.between(0, self.machines.len() as u64 - 1) as usize;
        self.count("defective machine", Some(machine));
        let health = &mut self.machines[machine].health;
        health.defect_ms = now_ms..if rng.chance(30) { now_ms + for_ms } else { u64::MAX };
        health.futile_repairs = rng.between(0, 1);
        self.context.note(format_args!("m{machine} has a defect: {health:?}"));
    }

    /// Makes the shared file system unavailable on all machines.
    pub(crate) fn unmount(&mut self, for_ms: u64) {
        self.count("file server down", None);
        self.context.note(format_args!("the file server is down for {for_ms} ms"));
        for machine in &mut self.machines {
            machine.health.unmounted_until_ms = self.context.now_ms + for_ms;
        }
    }

    pub(super) fn power_cycle(&mut self, node: NodeId) {
        let (at, now_ms) = (self.machine_of(node).at, self.context.now_ms);
        self.context.reach(Milestone::RepairRan);
        let found = self.machines[at].responsive().next();
        let found = found.map(|key| format!("the repair command ran on m{at} under {key:?}"));
        self.context.check(Invariant::RepairsSafe, found);
        let health = &mut self.machines[at].health;
        match health.futile_repairs.checked_sub(1) {
            Some(left) => health.futile_repairs = left,
            None => health.defect_ms.end = health.defect_ms.end.min(now_ms),
        }
        if self.machines[at].powered {
            let for_ms = self.context.rng.between(3_000, 10_000);
            self.power_off(at, for_ms);
        }
    }
}

//! Adds guest nodes to a cluster, and injects the faults that only guests have. All other faults also affect them.

use rowen_state::{
    Cluster,
    access::{Admits, Enrollment, JoinToken, Joining, SecretHash},
    command::Command,
    scheduler::{
        guests::Guest,
        jobs::{FillerSpec, LabelRule, LabelTest},
    },
};
use rowen_topology::NodeRecord;

use crate::{
    checks,
    world::{FOUND_WITHIN_MS, World, machine::Visits, rng::Rng},
};

const SECRET: SecretHash = [7; 32];

impl World {
    /// Joins the guests, and deploys a filler that keeps them busy. This precedes all faults, so every backup lists the
    /// guests.
    pub(super) async fn admit_guests(&mut self) {
        let (mut rng, now_ms) = (self.own_rng(), self.control.core.cluster().now_ms());
        let token = JoinToken {
            name: "guests".into(),
            admits: Admits::Guests,
            expires_ms: now_ms + FOUND_WITHIN_MS,
            joins: 0,
        };
        self.begin(Command::Joining(Joining::AddToken(SECRET, token)));
        self.await_state(|cluster| cluster.join_token(&SECRET).is_some()).await;
        for number in 1..=rng.between(1, 3) {
            let name = format!("guest-g{number}");
            let record = NodeRecord {
                name: name.clone(),
                rack: String::new(),
                nvlink_domain: None,
                leafs: Vec::new(),
                gpu_count: rng.between(1, 4) as u16,
                labels: [(Guest::LABEL.into(), "true".into())].into(),
                ..self.control.core.cluster().fabric().nodes[0].clone()
            };
            let enrollment = Enrollment { key: [number as u8; 32], issued_s: now_ms / 1_000 };
            self.begin(Command::Joining(Joining::Node(SECRET, record.into(), enrollment)));
            self.await_state(|cluster| cluster.node_named(&name).is_some()).await;
            self.names.push(name);
        }
        let mut spec =
            FillerSpec { warm_up_ms: 1_000, ..self.plain_filler("visitor", 2_500_000, (0, 3)) };
        spec.serving.labels.push(LabelRule { key: Guest::LABEL.into(), test: LabelTest::Exists });
        self.begin(Command::DeployFiller(spec));
    }

    async fn await_state(&mut self, holds: impl Fn(&Cluster) -> bool) {
        if !self.wait_until(FOUND_WITHIN_MS, |world| holds(world.control.core.cluster())).await {
            checks::unrest(self);
        }
    }

    pub(super) fn guest_fault(&mut self, rng: &mut Rng) {
        let present =
            self.machines.iter().filter(|one| one.visits.is_some() && one.agent.is_some());
        let Some(machine) = rng.pick(&present.map(|one| one.at).collect::<Vec<_>>()) else {
            return;
        };
        match rng.between(0, 4) {
            0 => return self.kill_agent(machine, "killed guest", rng),
            1 | 2 => self.count("preempted guest", Some(machine)),
            _ => {
                self.count("preempted in a cut", Some(machine));
                self.cut_for(machine, (true, true), rng.between(1_000, 30_000));
            }
        }
        self.machines[machine].signal_guest(true, &mut self.context);
    }

    /// Ends the short visits. Every other guest returns to stay, so that drills meet both present and absent guests.
    pub(super) fn settle_guests(&mut self) {
        for guest in self.machines.iter_mut().filter(|one| one.visits == Some(Visits::Short)) {
            guest.visits = Some(if guest.at % 2 == 0 { Visits::Endless } else { Visits::Over });
            guest.signal_guest(false, &mut self.context);
        }
    }
}

//! The job that runs throughout the upgrade, with two roles and one GPU.

use std::fs;

use serde_json::{Value, json};

use crate::group::Group;
use crate::rig::wait;

const ROLES: &str = "
name: long
command: [sleep, '600']
roles:
  - {name: train, resources: {gpus: 1, cpus: 1}}
  - {name: rollout, after: train, replicas: 2, restart: replica, resources: {gpus: 0, cpus: 1}}
";

pub(super) struct LongJob {
    pub(super) id: String,
    /// How often the job's last replica was requeued.
    pub(super) restarts: u64,
}

impl LongJob {
    pub(super) fn start(group: &Group) -> LongJob {
        let file = group.folder.join("roles.yaml");
        fs::write(&file, ROLES).unwrap();
        let id = group.submit(&["--nodes", "n2", file.to_str().unwrap()]);
        let job = LongJob { id, restarts: 0 };
        job.check(group);
        job
    }

    /// Restarts one replica, and checks that nothing else in the job has ever restarted.
    pub(super) fn restart_replica(&mut self, group: &Group) {
        group.ok(&["job", "requeue", &format!("{}_rollout_1", self.id)]);
        self.restarts += 1;
        self.check(group);
    }

    fn check(&self, group: &Group) {
        assert_eq!(group.wait_state(&self.id, "running")["attempt"], 1);
        let expect = json!([1, 1, 1 + self.restarts]);
        wait(&format!("running replicas with the attempts {expect}"), 30, || {
            let replicas = group.json(&["job", "replicas", &self.id]);
            let running = replicas.as_array()?.iter().filter(|one| one["state"] == "running");
            (running.map(|one| one["attempt"].clone()).collect::<Value>() == expect).then_some(())
        });
    }
}

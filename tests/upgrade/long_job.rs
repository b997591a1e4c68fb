//! The job that runs throughout the upgrade, with one GPU. It has roles if the release supports them.

use std::fs;

use rowen_state::Feature;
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
    has_roles: bool,
    /// How often the job's last replica was requeued.
    pub(super) restarts: u64,
}

impl LongJob {
    pub(super) fn start(group: &Group, version: u32, flags: &[&str]) -> LongJob {
        let has_roles = Feature::Roles.is_in(version);
        let id = if has_roles {
            let file = group.folder.join("roles.yaml");
            fs::write(&file, ROLES).unwrap();
            group.submit(&[flags, &[file.to_str().unwrap()]].concat())
        } else {
            group.submit(&[flags, &["--name", "long", "-g", "1", "--", "sleep", "600"]].concat())
        };
        let job = LongJob { id, has_roles, restarts: 0 };
        job.check(group);
        job
    }

    /// Restarts one replica if the job has roles, and checks that nothing else in the job has ever restarted.
    pub(super) fn restart_replica(&mut self, group: &Group) {
        if self.has_roles {
            group.ok(&["job", "requeue", &format!("{}_rollout_1", self.id)]);
            self.restarts += 1;
        }
        self.check(group);
    }

    fn check(&self, group: &Group) {
        assert_eq!(group.wait_state(&self.id, "running")["attempt"], 1);
        if self.has_roles {
            let expect = json!([1, 1, 1 + self.restarts]);
            wait(&format!("running replicas with the attempts {expect}"), 30, || {
                let replicas = group.json(&["job", "replicas", &self.id]);
                let running = replicas.as_array()?.iter().filter(|one| one["state"] == "running");
                (running.map(|one| one["attempt"].clone()).collect::<Value>() == expect)
                    .then_some(())
            });
        }
    }
}

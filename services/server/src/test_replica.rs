//! Test fixture: one replica with the production state machine, but without services or the leader's loop.

use std::{sync::Arc, time::Duration};

use rowen_raft::{RaftMember, Replica, ReplicaConfig, ReplicaId};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{JobId, Reply, codec},
};
use tempfile::TempDir;

use crate::{
    consensus::state_machine::{ClusterStateMachine, Feed},
    convert,
    core::Answer,
};

pub(crate) struct TestReplica {
    pub(crate) dir: TempDir,
    pub(crate) raft: Replica,
    feed: Feed,
}

impl TestReplica {
    pub(crate) async fn start() -> TestReplica {
        let dir = tempfile::tempdir().unwrap();
        let (machine, feed) = ClusterStateMachine::new();
        let config = ReplicaConfig::new(ReplicaId(1), dir.path());
        let raft = Replica::open(config, machine).await.unwrap();
        let member = RaftMember { id: ReplicaId(1), addr: "127.0.0.1:1".into() };
        raft.initialize(vec![member]).await.unwrap();
        raft.leadership().wait_for(|leadership| leadership.ready).await.unwrap();
        TestReplica { dir, raft, feed }
    }

    /// The state after the last command.
    pub(crate) fn view(&self) -> Arc<Cluster> {
        self.feed.views.borrow().clone()
    }

    pub(crate) async fn apply(&self, command: Command) -> Reply {
        let entry = Entry { at_ms: 1_000, principal: "test".into(), request: None, command };
        let committed = self.raft.propose(codec::encode(1, entry).unwrap()).await.unwrap();
        let answer: Answer = codec::decode(&committed.reply).unwrap();
        answer.unwrap()
    }

    pub(crate) async fn submit(&self) -> JobId {
        let spec = rowen_api::v1::JobSpec {
            name: "job".into(),
            workers: 1,
            resources: Some(rowen_api::v1::Resources { gpus: 1, ..Default::default() }),
            command: vec!["true".into()],
            ..Default::default()
        };
        let spec = convert::job_spec_from_proto(spec).unwrap();
        match self.apply(Command::SubmitJob(spec)).await {
            Reply::Job(id) => id,
            other => panic!("a submission is answered {other:?}"),
        }
    }

    /// Builds a snapshot of the state as it is.
    pub(crate) async fn snapshot(&self) {
        self.raft.request_snapshot().await.unwrap();
        while self.raft.metrics().snapshot < Some(self.view().applied()) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

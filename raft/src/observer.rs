//! A replica's background tasks. One derives leadership and failure status from openraft and the log. The other
//! verifies the archive and fetches missing records from peers. Neither makes policy decisions.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use openraft::{Raft, async_runtime::watch::WatchReceiver};
use tokio::{sync::watch, time::MissedTickBehavior};

use crate::{
    Archive, Leadership, Member, ReplicaId,
    apply_thread::ApplyThread,
    replica::member,
    sim,
    transport::{Peers, fetch_archive},
    types::TypeConfig,
    wal::Wal,
};

const ARCHIVE_REPAIR_EVERY: Duration = Duration::from_secs(1);
/// The archive is checked against the state one period at a time, once in so many rounds. A check
/// reads the whole period, and a replica that was just started is busy with other things.
const ROUNDS_A_CHECK: u32 = 10;

/// Turns what openraft and the log report into leadership and failure.
pub(crate) struct Observer {
    pub(crate) id: ReplicaId,
    pub(crate) raft: Raft<TypeConfig, ApplyThread>,
    pub(crate) wal: Wal,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) failed: watch::Sender<Option<String>>,
    pub(crate) stopped: Arc<OnceLock<String>>,
}

impl Observer {
    pub(crate) async fn run(self) {
        let mut metrics = self.raft.metrics();
        let mut wal_failed = self.wal.failed();
        loop {
            let state = self.look();
            if let Some(why) = wal_failed.borrow_and_update().clone() {
                return self.fail(why);
            }
            match state {
                Ok(leadership) => self.publish(leadership),
                Err(why) => return self.fail(why),
            }
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() {
                    return self.fail("raft stopped".into());
                },
                _ = wal_failed.changed() => {}
            }
        }
    }

    fn look(&self) -> Result<Leadership, String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if let Err(fatal) = &metrics.running_state {
            return Err(fatal.to_string());
        }
        let leader = metrics
            .current_leader
            .and_then(|id| metrics.membership_config.get_node(&id).map(|node| member(id, node)));
        let is_leader = metrics.state.is_leader();
        let applied_term = metrics.last_applied.map(|id| id.committed_leader_id().term);
        let ready = is_leader && applied_term == Some(metrics.current_term);
        Ok(Leadership { term: metrics.current_term, leader, is_leader, ready })
    }

    fn publish(&self, new: Leadership) {
        self.leadership.send_if_modified(|old| {
            if *old == new {
                return false;
            }
            if (old.term, &old.leader) != (new.term, &new.leader) {
                let leader = new.leader.as_ref().map(|leader| leader.id.0);
                tracing::info!(replica = self.id.0, term = new.term, leader, "leadership changed");
            }
            *old = new;
            true
        });
    }

    /// Reports that this replica failed, and that it does not lead: a stopped replica must not plan.
    fn fail(&self, why: String) {
        let term = self.leadership.borrow().term;
        self.leadership.send_replace(Leadership { term, ..Leadership::default() });
        if self.stopped.set(why.clone()).is_ok() {
            tracing::error!(replica = self.id.0, why, "the replica failed and must be restarted");
            self.failed.send_replace(Some(why));
        }
    }
}

/// Fetches from peers what the archive lacks, for as long as the replica runs. Records are missing
/// after the replica caught up by snapshot, or when a period was not what the state says and was
/// put aside. The leader is asked first, then every other member in turn: each may lack records
/// too, but each has some.
pub(crate) async fn repair_archive(
    own: ReplicaId,
    raft: Raft<TypeConfig, ApplyThread>,
    leadership: watch::Receiver<Leadership>,
    archive: Arc<Archive>,
    peers: Peers,
) {
    let mut ticks = tokio::time::interval(ARCHIVE_REPAIR_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut asked = 0;
    for round in 1u32.. {
        ticks.tick().await;
        let Leadership { leader, is_leader, .. } = leadership.borrow().clone();
        if !archive.has_gap().unwrap_or(false) {
            asked = 0;
            // The leader does not check its own archive: the others fetch from it first, and would
            // miss a period that it put aside.
            if leader.is_some() && !is_leader && round.is_multiple_of(ROUNDS_A_CHECK) {
                check_archive(&archive).await;
            }
            continue;
        }
        let peers_of_it = others(&raft, own, leader);
        let Some(peer) = peers_of_it.get(asked % peers_of_it.len().max(1)) else { continue };
        asked += 1;
        let from = peer.id.0;
        match fetch_archive(&peers, from, &peer.addr, &archive).await {
            Ok(true) => tracing::info!(from, "the archive is complete again"),
            Ok(false) => {
                tracing::warn!(
                    from,
                    "the archive is still missing records that the peer does not have either; \
                     trying another replica"
                )
            }
            Err(error) => {
                tracing::warn!(from, %error, "cannot fetch the missing archive records; trying another replica")
            }
        }
    }
}

/// All members but `own`, the leader first.
fn others(
    raft: &Raft<TypeConfig, ApplyThread>,
    own: ReplicaId,
    leader: Option<Member>,
) -> Vec<Member> {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.nodes().map(|(id, node)| member(*id, node));
    let behind = members.filter(|other| Some(other) != leader.as_ref());
    leader.iter().cloned().chain(behind).filter(|other| other.id != own).collect()
}

async fn check_archive(archive: &Arc<Archive>) {
    let archive = Arc::clone(archive);
    let checked = sim::blocking(move || archive.check_next()).await;
    match checked {
        Ok(Ok(_)) => {} // `check_next` has logged what differs
        Ok(Err(error)) => tracing::warn!(%error, "cannot check the archive"),
        Err(error) => tracing::warn!(%error, "cannot check the archive"),
    }
}

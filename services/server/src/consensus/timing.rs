//! Determines the effective timing settings, such as the heartbeat timeout (node lease) and the heartbeat interval.
//! They are stored in the state. Until a leader has stored them, each replica uses its own configuration.
//!
//! This module writes the initial settings to the state and warns if the configuration differs from them. `leader/liveness.rs`
//! uses the settings.

use rowen_raft::RaftMember;
use rowen_state::{Cluster, command::Command, scheduler::timing::Timing};
use tonic::Status;

use crate::{consensus::log::Log, convert, identity::principal::Principal};

/// The timing in force in `view`.
pub(crate) fn in_force(log: &Log, view: &Cluster) -> Timing {
    view.meta().timing.map_or(log.timing().initial(), |in_force| in_force.timing)
}

/// Puts the leader's own timing into the state, if the state has none yet. The leader first has to know which leases
/// the other replicas may have granted with their configurations.
pub(crate) async fn begin(log: &Log) {
    if !is_due(log) {
        return;
    }
    // If a replica does not answer, all are asked again later.
    let Ok(granted) = widest_granted(log).await else { return };
    if let Err(status) = put_first(log, granted).await {
        tracing::warn!(%status, "cannot store the cluster's timing settings; retrying");
    }
}

/// The same for an operator, who gets an error if it cannot be done now.
pub(crate) async fn begin_now(log: &Log) -> Result<(), Status> {
    if !is_due(log) {
        return Ok(());
    }
    let granted = widest_granted(log).await?;
    put_first(log, granted).await
}

fn is_due(log: &Log) -> bool {
    log.view().meta().timing.is_none()
}

/// The longest times that any replica may have granted. Fails if a replica does not answer, because it may have granted
/// longer ones.
async fn widest_granted(log: &Log) -> Result<Timing, Status> {
    let own = log.replica.id();
    let group = log.replica.members();
    let others = group.iter().filter(|status| status.member.id != own);
    let answers = others.map(|status| async {
        let answer = log.peers.about(&status.member, 0).await;
        let timing = answer.ok().and_then(|about| about.timing);
        timing.ok_or_else(|| does_not_answer(&status.member))
    });
    let mut granted = log.timing().initial();
    for timing in futures::future::join_all(answers).await {
        granted = granted.widest(convert::timing_from_proto(timing?));
    }
    Ok(granted)
}

fn does_not_answer(member: &RaftMember) -> Status {
    let (id, addr) = (member.id.0, &member.addr);
    Status::failed_precondition(format!(
        "replica {id} at {addr} is unreachable and may have granted longer node leases; start it \
         or run `rowen cluster remove {id}`, then try again"
    ))
}

async fn put_first(log: &Log, granted: Timing) -> Result<(), Status> {
    let command = Command::SetTiming { timing: log.timing().initial(), granted: Some(granted) };
    let done = log.propose(&Principal::own("leader"), None, command).await?;
    tracing::info!(index = done.index, "stored the cluster's timing settings");
    Ok(())
}

/// Warns about each configured value that differs from the timing in the state, once for every timing that comes into
/// force. Never returns while the replica runs.
pub(crate) async fn compare(log: &Log) {
    let mut views = log.feed.views.clone();
    let mut compared = 0;
    loop {
        let in_force = views.borrow_and_update().meta().timing;
        if let Some(in_force) = in_force.filter(|in_force| in_force.since != compared) {
            compared = in_force.since;
            let configured = log.timing().initial().fields();
            for ((field, own), (_, cluster)) in configured.into_iter().zip(in_force.timing.fields())
            {
                if own != cluster {
                    tracing::warn!(
                        own,
                        cluster,
                        "timing.{field}: the configuration file differs from the cluster's \
                         value, which takes precedence; correct the file, or run `rowen cluster \
                         set-timing`"
                    );
                }
            }
        }
        if super::state_machine::next_view(&mut views).await.is_err() {
            return;
        }
    }
}

//! Detects whether this replica is outside the cluster that its callers intend to reach. This happens if the replica
//! was removed, or if it bootstrapped a new cluster at an address that an older cluster still lists as a member. Any
//! request that such a replica accepted would be lost.

use rowen_state::model::ReplicaId;

use crate::consensus::{log::Log, readiness::Readiness};

/// Calls that an outsider answers, because they are about itself.
const ABOUT_ITSELF: &[&str] =
    &["/rowen.v1.ClusterService/", "/rowen.raft.v1.", "/rowen.v1.ReplicaService/", "/grpc."];

/// Whether an outsider refuses a call.
pub(crate) fn refuses(path: &str) -> bool {
    path.starts_with("/rowen.") && !ABOUT_ITSELF.iter().any(|about| path.starts_with(about))
}

/// Looks whether the replica has become an outsider. `is_cut_off`: no majority of the replicas that it knows answers.
pub(crate) async fn look(log: &Log, readiness: &Readiness, is_cut_off: bool) {
    if readiness.outside.get().is_some() {
        return;
    }
    let why = match founded_anew(log) {
        None if is_cut_off && has_left(log, log.replica.id().0).await => Some(format!(
            "replica {} was removed from the cluster; stop it. To add this machine again, empty \
             its data directory and run `rowen cluster join`",
            log.replica.id().0
        )),
        why => why,
    };
    if let Some(why) = why {
        tracing::error!("{why}");
        let _ = readiness.outside.set(why); // The first reason stays.
    }
}

/// A cluster that was restored, or that has ever had another member, is not new. It refuses the older cluster instead.
fn founded_anew(log: &Log) -> Option<String> {
    let older = log.replica.claimed_by()?;
    let (view, own) = (log.view(), ReplicaId(log.replica.id().0));
    let is_alone = view.replicas().len() == 1 && view.meta().last_replica == own.0;
    (is_alone && view.meta().incarnation == 1).then(|| {
        format!(
            "this replica is the only member of cluster {}, but the older cluster {older} lists \
             its address, so it accepts no jobs or nodes. Stop it, empty its data directory, \
             then run `rowen cluster remove ID` on the older cluster and `rowen cluster join` \
             here",
            log.replica.cluster()
        )
    })
}

/// Whether another replica leads a group that does not contain the replica `id`.
pub(super) async fn has_left(log: &Log, id: u64) -> bool {
    let own = log.replica.id();
    for status in log.replica.members() {
        if status.member.id != own
            && let Ok(about) = log.peers.about(&status.member, 0).await
            && !about.members.is_empty()
        {
            return !about.members.contains(&id);
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outsider_answers_what_is_about_itself() {
        for path in ["/rowen.v1.JobService/SubmitJob", "/rowen.v1.AgentService/Attach"] {
            assert!(refuses(path), "{path}");
        }
        for path in [
            "/metrics",
            "/readyz",
            "/rowen.v1.ClusterService/GetStatus",
            "/grpc.health.v1.Health/Check",
        ] {
            assert!(!refuses(path), "{path}");
        }
    }
}

//! Changes the cluster's timing settings. The previous settings are retained until every node lease granted under them
//! has expired.

use crate::{
    Cluster,
    model::{Answer, Earlier, Reply, reasons::Refusal},
    scheduler::{
        restored::RestoreWait,
        timing::{InForce, Timing},
    },
};

impl Cluster {
    /// Sets the timing for all replicas. `granted` has the longest times with which replicas may have granted node
    /// leases from their own configurations, before the state had a timing. Only the leader supplies it, so only the
    /// leader can set the first timing without ignoring those leases.
    pub(crate) fn set_timing(&mut self, timing: Timing, granted: Option<Timing>) -> Answer {
        timing.validate()?;
        let (timing, earlier) = match (self.meta.timing, granted) {
            (None, None) => return Err(Refusal::NoTiming),
            (None, Some(granted)) => (timing, granted),
            (Some(before), None) if before.timing == timing => return Ok(Reply::Done),
            (Some(before), None) => (timing, before.widest()),
            // An operator or an earlier leader has already set a timing, and it covers these leases.
            (Some(before), Some(granted)) if before.widest().widest(granted) == before.widest() => {
                return Ok(Reply::Done);
            }
            (Some(before), Some(granted)) => {
                (before.timing, before.earlier.map_or(granted, |earlier| earlier.widest(granted)))
            }
        };
        let unsure = self.meta.unsure_jobs > 0;
        let earlier = Some(earlier).filter(|earlier| unsure || *earlier != timing);
        if let Some(before) = self.meta.timing {
            RestoreWait::restart(
                self,
                granted.map_or(before.timing, |one| one.widest(before.timing)),
            );
        }
        self.meta.timing = Some(InForce { timing, since: self.meta.applied, earlier });
        Ok(Reply::Done)
    }

    /// Forgets the earlier timing, after the leader has waited until each of its leases has run out.
    pub(crate) fn settle_timing(&mut self, since: u64) -> Answer {
        match &mut self.meta.timing {
            Some(in_force) if in_force.since == since => {
                in_force.earlier = None;
                RestoreWait::reset(self);
                if std::mem::take(&mut self.meta.unsure_jobs) > 0
                    && self.has(Earlier::ReplicaSupervision)
                {
                    // Their `below_min` counts from now on.
                    let with_roles = self.jobs.values().filter(|job| job.members.is_some());
                    self.derived.due.extend(with_roles.map(|job| job.id));
                }
                Ok(Reply::Done)
            }
            _ => Err(Refusal::OtherTiming { since }),
        }
    }
}

impl InForce {
    /// A timing that covers every lease that may still be held.
    pub(crate) fn widest(&self) -> Timing {
        self.earlier.map_or(self.timing, |earlier| earlier.widest(self.timing))
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        Cluster,
        command::{Command, Entry},
        model::reasons::Code,
        scheduler::timing::{InForce, Timing},
    };

    fn timing(node_lease_ms: u64) -> Timing {
        Timing { node_lease_ms, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 }
    }

    fn set(cluster: &mut Cluster, lease_ms: u64, granted_ms: Option<u64>) -> Result<InForce, Code> {
        let command =
            Command::SetTiming { timing: timing(lease_ms), granted: granted_ms.map(timing) };
        let entry = Entry { at_ms: 1, principal: "test".into(), request: None, command };
        let answer = cluster.apply(cluster.applied() + 1, &entry).answer.expect("an answer");
        answer.map(|_| cluster.meta().timing.expect("a timing")).map_err(|refusal| refusal.kind())
    }

    fn in_force(lease_ms: u64, since: u64, earlier_ms: Option<u64>) -> InForce {
        InForce { timing: timing(lease_ms), since, earlier: earlier_ms.map(timing) }
    }

    #[test]
    fn the_first_timing_comes_with_what_was_granted_before_it() {
        let mut cluster = Cluster::newest();
        let before = cluster.applied();
        assert_eq!(set(&mut cluster, 6_000, None), Err(Code::Conflict));
        assert_eq!(cluster.meta().timing, None);
        assert_eq!(
            set(&mut cluster, 6_000, Some(60_000)),
            Ok(in_force(6_000, before + 2, Some(60_000)))
        );
    }

    #[test]
    fn a_first_timing_that_comes_late_only_adds_what_was_granted() {
        let mut cluster = Cluster::newest();
        let first = cluster.applied() + 1;
        set(&mut cluster, 10_000, Some(10_000)).unwrap();
        let set_by_operator = in_force(6_000, first + 1, Some(10_000));
        assert_eq!(set(&mut cluster, 6_000, None), Ok(set_by_operator));
        assert_eq!(set(&mut cluster, 10_000, Some(10_000)), Ok(set_by_operator), "it is covered");
        assert_eq!(
            set(&mut cluster, 10_000, Some(60_000)),
            Ok(in_force(6_000, first + 3, Some(60_000))),
            "a leader that follows waits anew"
        );
    }
}

//! Records the phase in which each fault occurs. For example, a fault that never occurs while a gang is starting
//! provides no coverage of gang startup.
//!
//! This module defines the phase names and the table of faults by phase. It also lists the [`Milestone`]s, whose counts
//! show whether the simulations reach each recovery feature at all.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    model::NodeId,
    scheduler::{
        jobs::JobState,
        nodes::{Task, TaskPhase},
    },
};

macro_rules! milestones {
    ($($milestone:ident $name:literal,)*) => {
        /// An action of the production code that a check depends on. Reports also list those that never happened.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Milestone {
            $($milestone,)*
        }

        const MILESTONES: &[(Milestone, &str)] = &[$((Milestone::$milestone, $name),)*];
    };
}

milestones! {
    NodeDrained "node taken out by a check",
    BreakerTripped "circuit breaker tripped",
    RepairRan "repair command ran",
    TestFailed "node failed its test",
    TestPassed "node passed its test",
    FaultyNodeRecovered "faulty node repaired without an operator",
    CommonFailureSurvived "gang survived a check that failed everywhere",
    HangDetected "hang detected",
    NodeReplaced "node replaced with a join token",
    NodeRejoined "dead node rejoined with a shared token",
    ClockRejected "set-clock rejected",
    ClockSet "set-clock accepted",
    WrongClockLed "replica with a wrong clock became the leader",
    WrongClockRestarted "replica with a wrong clock led after a full restart",
    IsolatedLeaderLeft "isolated leader handed over",
    StalledLeaderLeft "leader with a stalled disk handed over",
    TolerantAttempt "attempt started with a tolerance",
    ToleranceCapped "tolerance reduced by a lowered limit",
    CutSurvived "tolerant gang survived a cut",
    CutRestarted "tolerant gang restarted after a long cut",
    FailureGraceEnded "task killed after its failure grace period",
    ShortFence "gang left a node that was cut off after its failure grace period",
    SiteCutSurvived "gang survived a cut of its site",
    RolesStarted "job with roles started",
    ExtraReplicaStarted "extra replica started",
    ReplicaRestarted "replica restarted alone",
    ResultKept "result survived a reboot",
    IdAfterRestore "identifier issued after a restore",
    RepairRestored "backup restored with a finished repair pending",
    TolerantRestored "backup restored beside an unknown tolerant gang",
    OldReplicaStopped "old replica returned and stopped itself",
    ClaimRefused "agent of a newer incarnation refused",
    GuestDeparted "guest's departure acknowledged",
    GuestLeftAlone "guest left without a leader's answer",
    GuestTimedOut "guest served until its time limit",
    GuestReturned "guest returned",
}

/// How often each milestone was reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reached(BTreeMap<Milestone, u64>);

impl Reached {
    pub(crate) fn add(&mut self, milestone: Milestone) {
        *self.0.entry(milestone).or_default() += 1;
    }

    pub(crate) fn merge(&mut self, other: &Reached) {
        other
            .0
            .iter()
            .for_each(|(milestone, count)| *self.0.entry(*milestone).or_default() += count);
    }

    /// The name and the count of every milestone.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&'static str, u64)> {
        MILESTONES
            .iter()
            .map(|(milestone, name)| (*name, self.0.get(milestone).copied().unwrap_or(0)))
    }

    pub(crate) fn table(&self) -> String {
        let rows = self.rows().map(|(name, count)| {
            format!("{count:>10}  {name}{}\n", if count == 0 { " (NEVER REACHED)" } else { "" })
        });
        format!("\n{:>10}  milestone\n{}", "times", rows.collect::<String>())
    }
}

/// In the order of the table's columns, busiest last.
pub(crate) const PHASES: [&str; 5] = ["idle", "running", "starting", "holding", "stopping"];

/// The phase of a node, or of the whole cluster if `node` is `None`. If several phases apply, returns the busiest.
pub(crate) fn phase(cluster: &Cluster, node: Option<NodeId>) -> &'static str {
    let mut busiest = 0;
    for allocation in cluster.allocations().values() {
        let here = |task: &&Task| node.is_none_or(|node| task.node == node);
        for task in allocation.tasks.iter().filter(here) {
            let at = match task.phase {
                _ if allocation.stop.is_some() => 4,
                TaskPhase::Bound => 2,
                _ => 1,
            };
            busiest = busiest.max(at);
        }
    }
    let holds = match node {
        Some(node) => cluster.nodes().get(node).is_some_and(|node| !node.holders().is_empty()),
        None => cluster.jobs().values().any(|job| job.state == JobState::Holding),
    };
    PHASES[if holds { busiest.max(3) } else { busiest }]
}

/// The human-readable table of faults by phase.
pub(crate) fn table(faults: &BTreeMap<(&'static str, &'static str), u64>) -> String {
    let mut names: Vec<&str> = faults.keys().map(|(fault, _)| *fault).collect();
    names.dedup();
    let mut text = format!("{:>20}", "fault × phase");
    PHASES.iter().for_each(|phase| text += &format!("{phase:>10}"));
    text += &format!("{:>10}\n", "all");
    for name in names {
        text += &format!("{name:>20}");
        let counts = PHASES.map(|phase| faults.get(&(name, phase)).copied().unwrap_or(0));
        counts.iter().for_each(|count| text += &format!("{count:>10}"));
        text += &format!("{:>10}\n", counts.iter().sum::<u64>());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_milestone_that_was_never_reached_is_listed() {
        let (mut one, mut all) = (Reached::default(), Reached::default());
        one.add(Milestone::RepairRan);
        (0..2).for_each(|_| all.merge(&one));
        assert!(all.table().contains("2  repair command ran\n"));
        assert!(all.table().contains("0  hang detected (NEVER REACHED)\n"));
    }

    #[test]
    fn the_table_has_a_row_per_fault_and_a_column_per_phase() {
        let faults =
            [(("cut link", "idle"), 2), (("cut link", "holding"), 3), (("reboot", "idle"), 1)];
        let table = table(&faults.into_iter().collect());
        let rows: Vec<Vec<&str>> =
            table.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows.len(), 3);
        assert_eq!(rows[1], ["cut", "link", "2", "0", "0", "3", "0", "5"]);
        assert_eq!(phase(&Cluster::default(), None), "idle");
    }
}

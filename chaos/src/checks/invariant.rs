//! The numbered list of invariants. Every check and every reported violation refers to one of them.
//!
//! To add a check, first choose when it runs:
//!
//! - After each log entry: `check_commit` in `checks/log.rs`.
//! - When a task's processes start or exit: `checks/journal.rs`.
//! - When a client receives a response: `told` and `answers` in `workload/clients.rs`.
//! - Every second, for ongoing conditions: `look_around` in `world.rs`.
//! - After a scripted incident, whose outcome is certain: `workload/drills.rs`.
//! - Once, after the cluster has converged: `at_end` in `checks.rs`.
//!
//! Report the result with `Context::check`, which also counts how often the check ran. For a new invariant, append a
//! variant with the next number, and add it to `ALL` and `meaning`. Then plant a bug that violates it
//! (`common/planted/src/lib.rs` and `planted.rs`), to demonstrate that the check can fail.
//!
//! This module defines the numbers, descriptions and counters. It performs no checks itself.

use std::{collections::BTreeMap, fmt};

use rowen_state::verify::Check;
use serde::Serialize;

/// A property that must hold in every simulation. [`Invariant::meaning`] describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[repr(u8)]
pub(crate) enum Invariant {
    /// An assertion of the code under test that guards no other invariant.
    Assertion = 0,
    OneAllocation = 1,
    OneOwner = 2,
    EpochsRise = 3,
    NotTooEarly = 4,
    AllOrNone = 5,
    NothingLost = 6,
    Once = 7,
    EndedStays = 8,
    Notice = 9,
    LastOwnerGone = 10,
    TimeAddsUp = 11,
    WindowsHeld = 12,
    CountersAgree = 13,
    OwnAlone = 14,
    SameHash = 15,
    SnapshotReplays = 16,
    Linearizable = 17,
    StreamsOrdered = 18,
    Bounded = 19,
    NothingTruncated = 20,
    OnQuorum = 21,
    Audited = 22,
    Converges = 23,
    /// A property of the simulator itself: a seed always produces the same trace.
    Repeatable = 24,
    Spared = 25,
    PlansFit = 26,
    AsAsked = 27,
    InTurn = 28,
    StaysServed = 29,
    SoldRightly = 30,
    TokensBilledOnce = 31,
    Witnessed = 32,
    OutlastsOutage = 33,
    StepsInside = 34,
    RepairsSafe = 35,
    BreakerHolds = 36,
    HangsDetected = 37,
    ClockTrusted = 38,
    JoinsAdmitted = 39,
    Tolerated = 40,
    RestoreSafe = 41,
    HandsOver = 42,
    GuestsOnlyFill = 43,
    GuestsLeave = 44,
}

impl Invariant {
    /// All invariants, in the order of their numbers.
    pub(crate) const ALL: [Invariant; 45] = [
        Invariant::Assertion,
        Invariant::OneAllocation,
        Invariant::OneOwner,
        Invariant::EpochsRise,
        Invariant::NotTooEarly,
        Invariant::AllOrNone,
        Invariant::NothingLost,
        Invariant::Once,
        Invariant::EndedStays,
        Invariant::Notice,
        Invariant::LastOwnerGone,
        Invariant::TimeAddsUp,
        Invariant::WindowsHeld,
        Invariant::CountersAgree,
        Invariant::OwnAlone,
        Invariant::SameHash,
        Invariant::SnapshotReplays,
        Invariant::Linearizable,
        Invariant::StreamsOrdered,
        Invariant::Bounded,
        Invariant::NothingTruncated,
        Invariant::OnQuorum,
        Invariant::Audited,
        Invariant::Converges,
        Invariant::Repeatable,
        Invariant::Spared,
        Invariant::PlansFit,
        Invariant::AsAsked,
        Invariant::InTurn,
        Invariant::StaysServed,
        Invariant::SoldRightly,
        Invariant::TokensBilledOnce,
        Invariant::Witnessed,
        Invariant::OutlastsOutage,
        Invariant::StepsInside,
        Invariant::RepairsSafe,
        Invariant::BreakerHolds,
        Invariant::HangsDetected,
        Invariant::ClockTrusted,
        Invariant::JoinsAdmitted,
        Invariant::Tolerated,
        Invariant::RestoreSafe,
        Invariant::HandsOver,
        Invariant::GuestsOnlyFill,
        Invariant::GuestsLeave,
    ];

    /// The number that identifies the invariant in reports.
    pub(crate) fn number(self) -> u8 {
        self as u8
    }

    /// A one-line description.
    pub(crate) fn meaning(self) -> &'static str {
        match self {
            Invariant::Assertion => "no assertion in production code fails",
            Invariant::OneAllocation => {
                "no GPU is in two live allocations at any index, except as shares that total at most 1000"
            }
            Invariant::OneOwner => {
                "a GPU's journal never shows processes of two owners at once, unless they share it"
            }
            Invariant::EpochsRise => "a device's epoch never decreases",
            Invariant::NotTooEarly => {
                "GPUs and gang identities are reassigned only after the previous owner has stopped"
            }
            Invariant::AllOrNone => {
                "all of a gang's workers run or none do, except for a bounded time"
            }
            Invariant::NothingLost => {
                "no acknowledged submission, cancel, drain or revocation is lost"
            }
            Invariant::Once => "a retried request takes effect once",
            Invariant::EndedStays => "finished jobs stay finished across restarts",
            Invariant::Notice => "every eviction honors its grace period",
            Invariant::LastOwnerGone => {
                "no process of the previous owner runs on a GPU when the next owner starts"
            }
            Invariant::TimeAddsUp => "allocated + idle + down = elapsed; usage is counted once",
            Invariant::WindowsHeld => "a reservation is honored, or an SLA violation is recorded",
            Invariant::CountersAgree => "queue and ledger totals match an independent count",
            Invariant::OwnAlone => "a tenant can read and change only its own jobs",
            Invariant::SameHash => "equal state hash at equal index on every replica",
            Invariant::SnapshotReplays => {
                "a snapshot plus the later log equals a full replay, and the archive contains every archived record"
            }
            Invariant::Linearizable => "operations are linearizable",
            Invariant::StreamsOrdered => "watch and log streams are ordered, without gaps",
            Invariant::Bounded => "logs, queues and memory stay within their bounds",
            Invariant::NothingTruncated => {
                "corruption is repaired or reported, never silently truncated"
            }
            Invariant::OnQuorum => "acknowledged entries are on the disks of a quorum",
            Invariant::Audited => {
                "each external change has one audit record, and the hash chain is intact"
            }
            Invariant::Converges => {
                "after the faults: one leader, converged, every feasible job placed in time"
            }
            Invariant::Repeatable => "a seed always produces the same trace",
            Invariant::Spared => {
                "nothing is preempted for a gang that fits on GPUs that are already being released"
            }
            Invariant::PlansFit => {
                "a plan is applied in full if the state has not changed since planning"
            }
            Invariant::AsAsked => {
                "a job receives the GPUs, cores, placement, port, restarts and time that it requested"
            }
            Invariant::InTurn => {
                "jobs and fillers receive GPUs in the order set by queues, priorities and values"
            }
            Invariant::SoldRightly => {
                "a node has one lease at a time and is billed once, and any shortfall is an SLA violation"
            }
            Invariant::TokensBilledOnce => "each acknowledged token report is billed exactly once",
            Invariant::Witnessed => {
                "a lease is extended only by a timely majority, and a node is lost only on enough true testimony"
            }
            Invariant::OutlastsOutage => {
                "an outage stops only jobs that reach their time limits, and does not slow the fencing of a node"
            }
            Invariant::StepsInside => {
                "a step runs only inside its allocation, and ends with its processes"
            }
            Invariant::RepairsSafe => {
                "a faulty node is repaired when it is empty, and returns only after passing its test"
            }
            Invariant::BreakerHolds => "the circuit breaker limits the effects of failing checks",
            Invariant::HangsDetected => {
                "hung gangs are restarted, and no other gang counts as hung"
            }
            Invariant::ClockTrusted => "one machine's wrong clock does not use up time limits",
            Invariant::JoinsAdmitted => {
                "a join token admits only the machines that it was created for"
            }
            Invariant::Tolerated => {
                "a gang survives a cut within its tolerance, which its queue limits"
            }
            Invariant::RestoreSafe => {
                "a restored cluster reuses no identifier, and only the old replicas stop"
            }
            Invariant::HandsOver => {
                "a sick or isolated leader gives way, and a healthy majority serves"
            }
            Invariant::GuestsOnlyFill => "a guest runs only fillers, and is no witness",
            Invariant::GuestsLeave => {
                "a guest leaves within its grace time, without a fault or down time"
            }
            Invariant::StaysServed => {
                "an instance stops only when replaced or for a valid reason, and is an endpoint only while ready"
            }
        }
    }

    /// The invariant that corresponds to a check of `Cluster::verify`.
    pub(crate) fn of_verify(check: Check) -> Invariant {
        match check {
            Check::OneOwner
            | Check::ShareAsAsked
            | Check::SlotsAgree
            | Check::OnNodes
            | Check::OneHold
            | Check::HoldsAgree
            | Check::HoldSchedulable
            | Check::OwnerKnows
            | Check::InstancesListed => Invariant::OneAllocation,
            Check::RepairOutOfService => Invariant::RepairsSafe,
            Check::StepInside => Invariant::StepsInside,
            Check::NothingOnLost => Invariant::NotTooEarly,
            Check::EpochsFromLog => Invariant::EpochsRise,
            Check::AllOrNothing
            | Check::AttemptAllocated
            | Check::AttemptOwns
            | Check::RunsWhole
            | Check::MembersTogether
            | Check::LiveTask => Invariant::AllOrNone,
            Check::EndedTimed | Check::RemovedGoes => Invariant::EndedStays,
            Check::StoppingReasoned | Check::StoppingNoticed => Invariant::Notice,
            Check::SoldOnce
            | Check::BuyerAlone
            | Check::TenuresCounted
            | Check::BreachWritten
            | Check::KeyOfOccupant
            | Check::PartitionsDistinct
            | Check::BilledOnce => Invariant::SoldRightly,
            Check::KeyOfBuyer | Check::SumsCurrent | Check::TokensOwed => {
                Invariant::TokensBilledOnce
            }
            Check::MarketDerived
            | Check::KeysDerived
            | Check::GangsDerived
            | Check::InstancesDerived
            | Check::VictimsDerived => Invariant::SnapshotReplays,
            Check::IdsOnce | Check::KeysUnique => Invariant::Once,
            Check::PortOnce
            | Check::RestartsAsked
            | Check::ExclusiveAlone
            | Check::SparesAsked
            | Check::WarmAreSurplus
            | Check::BlockedWaits
            | Check::TasksOfArray
            | Check::ParentKept
            | Check::SparesFree => Invariant::AsAsked,
            Check::MeterFollows | Check::TimeAddsUp | Check::MetersAgree => Invariant::TimeAddsUp,
            Check::WindowOfQueue | Check::PromisedOnce => Invariant::WindowsHeld,
            Check::QueueUse
            | Check::QueueLimit
            | Check::UserUse
            | Check::UserLimit
            | Check::TextsCounted
            | Check::TenantJobs => Invariant::CountersAgree,
            Check::HoldOfHolding | Check::HoldWaits => Invariant::Converges,
            // These compare stored or derived parts of the state with recomputed values.
            Check::FaultsInFabric
            | Check::WorstCounts
            | Check::UnfitByFault
            | Check::SharesVersioned
            | Check::SparesDerived
            | Check::QueueNames
            | Check::QueueTree
            | Check::QueuesVersioned
            | Check::CellEach
            | Check::CellAsGuaranteed
            | Check::OneCell
            | Check::ReservationsVersioned
            | Check::TextsShared
            | Check::VersionRead
            | Check::UnsureWait
            | Check::TimingVersioned
            | Check::TimingKept
            | Check::TimingFromLog
            | Check::LoadRecorded
            | Check::DigestsFresh
            | Check::IndexDerived
            | Check::QueueDerived
            | Check::TimedDerived
            | Check::EndedDerived
            | Check::GrowingDerived
            | Check::LackingDerived
            | Check::MovableDerived
            | Check::PowerDerived
            | Check::ExclusiveDerived
            | Check::StoppingDerived
            | Check::MixDerived
            | Check::NamesDerived
            | Check::PlacesDerived
            | Check::HomesDerived
            | Check::ImpairedDerived => Invariant::SnapshotReplays,
        }
    }

    /// The invariant that an assertion guards, identified by a part of its message.
    pub(crate) fn of_panic(message: &str) -> Invariant {
        let guards = [
            ("has owners", Invariant::OneAllocation),
            ("changed hands", Invariant::OneAllocation),
            ("was already applied", Invariant::SameHash),
        ];
        let guarded = guards.iter().find(|(words, _)| message.contains(words));
        guarded.map_or(Invariant::Assertion, |(_, invariant)| *invariant)
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invariant {} ({})", self.number(), self.meaning())
    }
}

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) invariant: Invariant,
    /// The location and details of the violation.
    pub(crate) what: String,
}

impl Finding {
    pub(crate) fn new(invariant: Invariant, what: impl Into<String>) -> Finding {
        Finding { invariant, what: what.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

/// How often each invariant was checked. A run proves nothing about an invariant that it never checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checked(pub(crate) BTreeMap<Invariant, u64>);

impl Checked {
    pub(crate) fn add(&mut self, invariant: Invariant, times: u64) {
        *self.0.entry(invariant).or_default() += times;
    }

    pub(crate) fn merge(&mut self, other: &Checked) {
        other.0.iter().for_each(|(invariant, times)| self.add(*invariant, *times));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_sorted_and_complete() {
        let numbers: Vec<u8> = Invariant::ALL.iter().map(|invariant| invariant.number()).collect();
        assert!(numbers.windows(2).all(|pair| pair[0] < pair[1]), "{numbers:?}");
        assert_eq!(numbers, (0..Invariant::ALL.len() as u8).collect::<Vec<u8>>());
    }

    #[test]
    fn verify_checks_and_panics_map_to_invariants() {
        assert_eq!(Invariant::of_verify(Check::OneOwner).number(), 1);
        assert_eq!(Invariant::of_verify(Check::QueueUse).number(), 13);
        assert_eq!(Invariant::of_verify(Check::QueueDerived).number(), 16);
        assert_eq!(Invariant::of_panic("GPU 3 of n1 has owners").number(), 1);
        assert_eq!(Invariant::of_panic("attempt to subtract with overflow").number(), 0);
    }
}

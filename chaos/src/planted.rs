//! Tests the checks themselves: every planted bug must be detected and reported under the invariant that it violates.
//!
//! This module defines which invariants each bug violates and how many seeds its detection may take.
//! `common/planted/src/lib.rs` lists the bugs. Each bug is an `if planted(Bug::…)` branch in the production code, at the point
//! where the mistake could be made.

use std::{collections::BTreeMap, fmt, time::Duration};

use rowen_experiment::{Report, percentile, side_by_side};
use rowen_planted::Bug;

use crate::{checks::invariant::Invariant, cpu_time, run_options, world::Options};

/// The number of seeds within which each search must catch a bug.
pub(crate) const WITHIN: u64 = 200;
/// Searches start at several seeds, because a single search could be lucky.
const STARTS: [u64; 5] = [1, 10_001, 20_001, 30_001, 40_001];

/// The invariants that a bug violates. The bug is caught when one of them is reported.
fn breaks(bug: Bug) -> &'static [Invariant] {
    use Invariant as I;
    match bug {
        // The tests in `placement/tests/sim` catch these.
        Bug::AnyEpochReports
        | Bug::FillersKeepCores
        | Bug::HeadNotCounted
        | Bug::ReplicaLosesPlace
        | Bug::CoresBlockGuarantee
        | Bug::GuestEndIgnored
        | Bug::PowerIgnored
        | Bug::ProvisionalStopsLate
        | Bug::RunningLimitIgnored
        | Bug::BudgetReservesNothing
        | Bug::LaterJobTakesSlot
        | Bug::LaterJobTakesBudget
        | Bug::QueuesByName => &[],
        Bug::SkipRecheck | Bug::HoldIgnored => &[I::OneAllocation],
        Bug::LaunchOnBusy => &[I::OneOwner, I::LastOwnerGone],
        Bug::ShareBesideStranger => &[I::LastOwnerGone],
        Bug::ShareBeyondWhole => &[I::OneAllocation, I::OneOwner],
        Bug::DropEpochCheck => &[I::EpochsRise],
        Bug::NoMargin | Bug::RestoreIsSure => &[I::NotTooEarly, I::Witnessed],
        Bug::HalfVouches
        | Bug::LateVouchExtends
        | Bug::CountsFromAnswer
        | Bug::VouchLaunches
        | Bug::RejectionIgnored
        | Bug::StartIsQuiet
        | Bug::WitnessesNotSaved
        | Bug::ReportProvesFuture
        | Bug::VouchAgeIgnored
        | Bug::OneWitnessProves
        | Bug::OldWitnessesIgnored
        | Bug::NewWitnessesIgnored
        | Bug::GraceFromHeartbeat
        | Bug::ConfirmationEndsWait
        | Bug::RestoreIgnoresNodes => &[I::Witnessed, I::NotTooEarly],
        Bug::NeverAsks
        | Bug::AlwaysVouches
        | Bug::VouchingEndsAtOnce
        | Bug::UnreachableStopsGang
        | Bug::DeadlineIgnored => &[I::OutlastsOutage],
        Bug::RenewWithoutQuorum => &[I::NotTooEarly, I::OneOwner, I::Witnessed],
        Bug::ToleranceNotAwaited | Bug::RestoreIgnoresTolerance => &[I::NotTooEarly, I::Witnessed],
        Bug::ToleranceStopsGang | Bug::AgentIgnoresTolerance | Bug::ToleranceUncapped => {
            &[I::Tolerated]
        }
        Bug::RebootForgetsResults => &[I::EndedStays],
        Bug::PartialGang | Bug::GangLeftRunning => &[I::AllOrNone],
        Bug::CancelForgotten | Bug::LostIsFailed | Bug::RevokeForgotten => &[I::NothingLost],
        Bug::DrainForgotten | Bug::RefusedButDone | Bug::StaleRead => &[I::Linearizable],
        // A command that is executed twice also appears twice in the audit log.
        Bug::DedupForgets => &[I::Once, I::Audited],
        Bug::RestartForgetsExits | Bug::EndedRunsAgain | Bug::RebootIgnored => &[I::EndedStays],
        Bug::EvictionWithoutNotice => &[I::Notice],
        Bug::ExitToldEarly => &[I::NotTooEarly, I::LastOwnerGone],
        Bug::UsageTwice | Bug::MeterGap => &[I::TimeAddsUp],
        Bug::QuotaKeepsHolds
        | Bug::LimitIgnored
        | Bug::UserLimitIgnored
        | Bug::BilledWithoutModel => &[I::CountersAgree],
        Bug::WindowForgotten => &[I::WindowsHeld],
        Bug::HashOrder => &[I::SameHash],
        Bug::SnapshotMissesTable | Bug::ArchiveLoses => &[I::SnapshotReplays],
        Bug::SnapshotMissesRequests => &[I::SnapshotReplays, I::Once],
        Bug::ExitsPileUp | Bug::UnboundedQueue | Bug::LogNeverPurged | Bug::RetryWithoutPause => {
            &[I::Bounded]
        }
        Bug::WatchSkips => &[I::StreamsOrdered],
        Bug::CorruptionTruncated | Bug::SnapshotNameNotSynced => &[I::NothingTruncated],
        Bug::AckBeforeSync | Bug::VoteNotSynced => &[I::OnQuorum],
        Bug::LostReportsDropped => &[I::Converges],
        Bug::DearWaits => &[I::Converges, I::InTurn],
        Bug::TenantSeesAll | Bug::UserEndsOthers | Bug::EnvShown | Bug::ValuesArchived => {
            &[I::OwnAlone]
        }
        Bug::AuditForgets => &[I::Audited],
        Bug::EvictsAgain => &[I::Spared],
        Bug::ForgetsOwnEvictions => &[I::PlansFit],
        Bug::PortTwice
        | Bug::RestartsTooOften
        | Bug::LimitTooLate
        | Bug::RetryAtOnce
        | Bug::LevelForgotten
        | Bug::CoresTwice
        | Bug::ExclusiveShared
        | Bug::SpareGivenAway
        | Bug::GroupsForgotten
        | Bug::PoolForgotten
        | Bug::PriorityUnchecked => &[I::AsAsked],
        Bug::ArrayLimitIgnored
        | Bug::TaskFailureForgotten
        | Bug::CancelMissesTasks
        | Bug::FailedParentCounts
        | Bug::SameMeansAny
        | Bug::OrphanWaits
        | Bug::BeginsEarly
        | Bug::HeldJobStarts
        | Bug::ChangeForgotten
        | Bug::LongerIntoWindow
        | Bug::ChainBreaks
        | Bug::WarningLost
        | Bug::SignalLost
        | Bug::ExcludeIgnored
        | Bug::ParentForgotten
        | Bug::EndsSkipped
        | Bug::GpuShareTaken => &[I::AsAsked],
        Bug::TrialUnlimited
        | Bug::StartIsProof
        | Bug::CanaryGoesOn
        | Bug::LeavesForWarming
        | Bug::DrainBreaksFirst
        | Bug::ScaleKeepsUnready
        | Bug::HungStaysListed
        | Bug::HungKept
        | Bug::SilentStaysListed
        | Bug::FailedNodeAgain
        | Bug::BackoffOfAll
        | Bug::CheapOutbids
        | Bug::TrialKeepsGpu
        | Bug::MinimumEvicted
        | Bug::SpreadIgnored
        | Bug::CacheIgnored
        | Bug::LabelsIgnored
        | Bug::EndUntold => &[I::StaysServed],
        Bug::SoldTwice | Bug::BreachForgotten | Bug::MinuteBilledTwice => &[I::SoldRightly],
        Bug::StepOutlivesJob | Bug::StepNeverWaits | Bug::StepUnfenced | Bug::StepEndsEarly => {
            &[I::StepsInside]
        }
        Bug::RepairBesideTasks
        | Bug::RestoreRepeatsRepairs
        | Bug::RepairsUnlimited
        | Bug::TestIgnored => &[I::RepairsSafe],
        Bug::BreakerIgnored | Bug::DrainSkipsSurvey | Bug::BreakerRepairs => &[I::BreakerHolds],
        Bug::OneWorkerHangs | Bug::HangIgnored => &[I::HangsDetected],
        Bug::WallClockTrusted
        | Bug::CatchUpAlone
        | Bug::CallerClockTrusted
        | Bug::RejectedClockKept => &[I::ClockTrusted],
        Bug::NameTakenOver
        | Bug::RejoinTakesLiveNode
        | Bug::ReplacementReused
        | Bug::JoinTokenSurvives => &[I::JoinsAdmitted],
        Bug::IsolatedLeaderStays
        | Bug::MinorityIgnored
        | Bug::StalledLeaderStays
        | Bug::SlowLeaderStays
        | Bug::WrongClockLeaderStays => &[I::HandsOver],
        Bug::RestoreReusesIds | Bug::OldReplicaContinues | Bug::AgentClaimStops => {
            &[I::RestoreSafe]
        }
        Bug::RemoteWitnesses => &[I::OutlastsOutage],
        Bug::GuestRunsJobs => &[I::GuestsOnlyFill],
        Bug::GuestOverstays => &[I::GuestsLeave],
        Bug::ReportTwice => &[I::TokensBilledOnce],
        Bug::ScriptLost => &[I::AsAsked, I::CountersAgree],
        Bug::PriorityIgnored
        | Bug::GuaranteeIgnored
        | Bug::MinimumRunIgnored
        | Bug::ReplacedAtOnce
        | Bug::PreemptibleStays
        | Bug::ValueIgnored => &[I::InTurn],
    }
}

/// The results of all searches for one bug, which form one row of the report.
#[derive(Debug)]
pub(crate) struct Row {
    bug: Bug,
    searches: Vec<Search>,
    took: Duration,
}

/// The search for a bug from one starting seed.
#[derive(Debug, Default)]
struct Search {
    /// The number of seeds that the search ran, including the seed that caught the bug.
    seeds: u64,
    /// The seed that caught the bug, and the invariant that it reported.
    caught: Option<(u64, Invariant)>,
    /// The number of earlier seeds that failed with each unexpected invariant.
    otherwise: BTreeMap<Invariant, u64>,
}

/// The results for all bugs that were run.
#[derive(Debug)]
pub(crate) struct Planted {
    rows: Vec<Row>,
    within: u64,
}

/// When a search gives up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit {
    pub(crate) seeds: u64,
    /// The CPU time of all searches for one bug.
    pub(crate) time: Duration,
}

/// Looks up bugs by name. Returns all bugs if `names` is empty.
pub(crate) fn named(names: &[String]) -> Result<Vec<Bug>, String> {
    let all = || Bug::ALL.iter().copied().filter(|bug| !breaks(*bug).is_empty());
    let find = |name: &String| {
        let bug = all().find(|bug| bug.name() == name);
        bug.ok_or_else(|| {
            let all: Vec<&str> = all().map(Bug::name).collect();
            format!("only: unknown planted bug {name:?}; choose from {}", all.join(", "))
        })
    };
    if names.is_empty() { Ok(all().collect()) } else { names.iter().map(find).collect() }
}

/// Searches for each bug from `starts` starting seeds, on `jobs` threads.
pub(crate) fn hunt(
    bugs: &[Bug],
    limit: Limit,
    starts: usize,
    jobs: usize,
    mut show: impl FnMut(&Row),
) -> Planted {
    let starts = &STARTS[..starts.clamp(1, STARTS.len())];
    let mut planted = Planted { rows: Vec::new(), within: limit.seeds };
    for bug in bugs.iter().copied() {
        choose(bug);
        let began = cpu_time();
        let mut searches = Vec::new();
        let one = |at| {
            let start = starts[at as usize];
            search(
                (start..start + limit.seeds).take_while(|_| cpu_time() - began < limit.time),
                bug,
            )
        };
        side_by_side(0..starts.len() as u64, jobs, one, |search| searches.push(search));
        let row = Row { bug, searches, took: cpu_time().saturating_sub(began) };
        show(&row);
        planted.rows.push(row);
    }
    planted
}

fn search(seeds: impl Iterator<Item = u64>, bug: Bug) -> Search {
    let (expected, liveness) = (
        breaks(bug),
        matches!(bug, Bug::SlowLeaderStays | Bug::WrongClockLeaderStays | Bug::MinorityIgnored),
    );
    let mut search = Search::default();
    for seed in seeds {
        search.seeds += 1;
        let findings = run_options(&Options { seed, liveness, ..Options::default() }).findings;
        let mut names = findings.iter().map(|finding| finding.invariant);
        if let Some(invariant) = names.find(|name| expected.contains(name)) {
            search.caught = Some((seed, invariant));
            return search;
        }
        if let Some(finding) = findings.first() {
            *search.otherwise.entry(finding.invariant).or_default() += 1;
        }
    }
    search
}

/// Activates a planted bug for all threads of this process.
#[cfg(rowen_chaos)]
pub(crate) fn choose(bug: Bug) {
    rowen_planted::choose(Some(bug));
}

/// Does nothing, because this build has no planted bugs. [`refuse`] has already reported that.
#[cfg(not(rowen_chaos))]
pub(crate) fn choose(_bug: Bug) {}

/// Fails if this build has no planted bugs.
pub(crate) fn refuse() -> Result<(), String> {
    if cfg!(rowen_chaos) {
        return Ok(());
    }
    Err("this build has no planted bugs; run `cargo xtask chaos planted`".into())
}

impl Row {
    fn is_caught(&self) -> bool {
        self.searches.iter().all(|search| search.caught.is_some())
    }

    /// The median number of seeds per search. A search that missed the bug counts with all of its seeds.
    fn median(&self) -> u64 {
        let mut sorted: Vec<u64> = self.searches.iter().map(|search| search.seeds).collect();
        sorted.sort_unstable();
        percentile(&sorted, 50)
    }

    /// The numbers of the invariants that caught the bug, which may violate several.
    fn names(&self) -> String {
        let caught = self.searches.iter().filter_map(|search| search.caught);
        let mut names: Vec<u8> = caught.map(|(_, invariant)| invariant.number()).collect();
        names.sort_unstable();
        names.dedup();
        if names.is_empty() { "-".into() } else { join(names.iter(), "|") }
    }

    /// The number of seeds that failed with each unexpected invariant, summed over all searches.
    fn otherwise(&self) -> BTreeMap<Invariant, u64> {
        let mut otherwise = BTreeMap::new();
        for (invariant, seeds) in self.searches.iter().flat_map(|search| &search.otherwise) {
            *otherwise.entry(*invariant).or_default() += seeds;
        }
        otherwise
    }

    /// Explains why the bug was missed: either no seed failed, or only other invariants did. Returns `None` if it was
    /// caught.
    fn failure(&self) -> Option<String> {
        let within = self.searches.iter().find(|search| search.caught.is_none())?.seeds;
        let name = self.bug.name();
        let wanted = join(breaks(self.bug).iter().map(|invariant| invariant.number()), "|");
        Some(match self.otherwise().is_empty() {
            true => format!("{name}: not detected within {within} seeds"),
            false => {
                let as_what = self.otherwise().into_keys().map(Invariant::number);
                let as_what = join(as_what, ", ");
                format!("{name}: not reported as {wanted} within {within} seeds, but as {as_what}")
            }
        })
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let needed = join(self.searches.iter().map(|search| search.seeds), " ");
        let by = self.searches.iter().find_map(|search| search.caught);
        let by = by.map_or("-".into(), |(seed, _)| seed.to_string());
        let (name, names, median) = (self.bug.name(), self.names(), self.median());
        let seconds = self.took.as_secs_f64();
        write!(f, "{name:<26} {names:>9} {median:>12} {seconds:>9.1} {by:>8}  {needed}")?;
        if !self.is_caught() {
            write!(f, "  MISSED")?;
        }
        for (invariant, seeds) in self.otherwise() {
            write!(f, "; {seeds} failed by {}", invariant.number())?;
        }
        writeln!(f)
    }
}

fn join<T: ToString>(items: impl Iterator<Item = T>, between: &str) -> String {
    items.map(|item| item.to_string()).collect::<Vec<_>>().join(between)
}

impl Planted {
    pub(crate) fn is_good(&self) -> bool {
        self.rows.iter().all(Row::is_caught)
    }

    fn failures(&self) -> Vec<String> {
        self.rows.iter().filter_map(Row::failure).collect()
    }

    /// Formats the results as a table with one row per bug.
    pub(crate) fn table(&self) -> String {
        let mut text = format!(
            "{:<26} {:>9} {:>12} {:>9} {:>8}  {}\n",
            "planted bug", "invariant", "median seeds", "CPU s", "by seed", "seeds needed"
        );
        self.rows.iter().for_each(|row| text += &row.to_string());
        let failures = self.failures();
        failures.iter().for_each(|failure| text += &format!("{failure}\n"));
        text += &format!("{} planted, {} missed\n", self.rows.len(), failures.len());
        text
    }

    /// Builds the report that `--json` prints.
    pub(crate) fn figures(&self, command: &str) -> Report {
        let failures = self.failures();
        let missed = failures.len() as f64;
        let seconds = self.rows.iter().map(|row| row.took.as_secs_f64()).sum::<f64>();
        let case = format!("within={}", self.within);
        let mut report = Report::begin(command, &case, 0, failures)
            .figure("planted", self.rows.len() as f64, "bugs")
            .figure("missed", missed, "bugs")
            .figure("cpu_time", (seconds * 10.0).round() / 10.0, "s");
        for row in &self.rows {
            let numbers = join(breaks(row.bug).iter().map(|invariant| invariant.number()), "|");
            report = report
                .case(&format!("bug={} invariant={numbers}", row.bug.name()))
                .figure("seeds_to_catch", row.median() as f64, "seeds")
                .within_bar(row.is_caught());
        }
        report.finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_invariant_has_a_planted_bug() {
        let broken: BTreeSet<Invariant> =
            Bug::ALL.iter().flat_map(|bug| breaks(*bug)).copied().collect();
        let unbroken: Vec<Invariant> =
            Invariant::ALL.into_iter().filter(|invariant| !broken.contains(invariant)).collect();
        assert_eq!(unbroken, [Invariant::Assertion, Invariant::Repeatable]);
    }

    #[test]
    fn bugs_are_selected_by_name() {
        assert_eq!(named(&["meter_gap".into()]), Ok(vec![Bug::MeterGap]));
        assert!(named(&[]).unwrap().starts_with(&[Bug::SkipRecheck, Bug::HoldIgnored]));
        assert!(named(&["nothing".into()]).unwrap_err().starts_with("only: "));
    }

    fn row(caught: [Option<(u64, Invariant)>; 2], otherwise: &[(Invariant, u64)]) -> Row {
        let otherwise: BTreeMap<Invariant, u64> = otherwise.iter().copied().collect();
        let searches = caught.map(|caught| {
            let seeds = caught.map_or(200, |(seed, _)| seed % 10_000);
            Search { seeds, caught, otherwise: otherwise.clone() }
        });
        Row { bug: Bug::ExitToldEarly, searches: searches.into(), took: Duration::from_secs(3) }
    }

    #[test]
    fn only_an_expected_invariant_catches_a_bug() {
        let caught = [Some((4, Invariant::LastOwnerGone)), Some((10_002, Invariant::NotTooEarly))];
        let good = row(caught, &[(Invariant::AllOrNone, 1)]);
        assert_eq!((good.median(), good.names().as_str(), good.failure()), (2, "4|10", None));
        let missed = row([caught[0], None], &[]);
        assert_eq!(missed.failure().unwrap(), "exit_told_early: not detected within 200 seeds");
        let misnamed = row([None, None], &[(Invariant::AllOrNone, 3)]);
        let why = "exit_told_early: not reported as 4|10 within 200 seeds, but as 5";
        assert_eq!(misnamed.failure().unwrap(), why);
        let planted = Planted { rows: vec![good, missed, misnamed], within: 200 };
        let figures = planted.figures("chaos planted");
        assert_eq!((figures.value("planted"), figures.value("missed")), (Some(3.0), Some(2.0)));
        assert!(!figures.ok && planted.table().contains("3 planted, 2 missed"));
    }
}

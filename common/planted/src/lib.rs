//! Deliberately planted bugs. Each is a mistake that Rowen's invariants guard against, and `cargo xtask chaos planted`
//! verifies that the checks detect it.
//!
//! This crate names the bugs and selects the active one. The bugs exist only in builds with `--cfg rowen_chaos`. In
//! all other builds, [`planted`] is the constant `false` and their code is not compiled into the binary. The exception is
//! [`panic_for`], which every build with debug assertions has.

macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident $name:literal,)*) => {
        /// A mistake that could be made in the production code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Bug {
            $($(#[$doc])* $bug,)*
        }

        impl Bug {
            /// All of them.
            pub const ALL: &'static [Bug] = &[$(Bug::$bug,)*];

            /// The name that `--only` and `--plant` take.
            pub fn name(self) -> &'static str {
                match self {
                    $(Bug::$bug => $name,)*
                }
            }
        }
    };
}

bugs! {
    /// Apply does not check again whether the GPUs of a plan are free.
    SkipRecheck "skip_recheck",
    /// GPUs held for a gang count as free.
    HoldIgnored "hold_ignored",
    /// The agent launches on GPUs where a process still lives.
    LaunchOnBusy "launch_on_busy",
    /// A share starts beside a process whose allocation is gone.
    ShareBesideStranger "share_beside_stranger",
    /// Shares count half: a GPU is given away twice over.
    ShareBeyondWhole "share_beyond_whole",
    /// The agent obeys old messages: it checks neither epoch nor generation.
    DropEpochCheck "drop_epoch_check",
    /// A leader that most agents cannot reach keeps the leadership.
    IsolatedLeaderStays "isolated_leader_stays",
    /// A leader keeps the leadership as long as most agents reach it, although another replica reaches all.
    MinorityIgnored "minority_ignored",
    /// A leader whose disk has stalled keeps the leadership.
    StalledLeaderStays "stalled_leader_stays",
    /// A leader that cannot confirm its leadership keeps sending heartbeats.
    SlowLeaderStays "slow_leader_stays",
    /// A leader whose system clock differs from the majority's keeps the leadership.
    WrongClockLeaderStays "wrong_clock_leader_stays",
    /// A leader that has restarted advances the cluster clock to its own system clock without asking other replicas.
    CatchUpAlone "catch_up_alone",
    /// A silent node counts as lost when its lease is over, without notice, kill time and drift.
    NoMargin "no_margin",
    /// A restored cluster starts its jobs at once, although those that the lost one started may
    /// still run.
    RestoreIsSure "restore_is_sure",
    /// A restored cluster continues its counters from the backup.
    RestoreReusesIds "restore_reuses_ids",
    /// A restored cluster continues the repairs of the backup, and repairs nodes that have not found it.
    RestoreRepeatsRepairs "restore_repeats_repairs",
    /// A replica continues after it has learned that a restored cluster has replaced its own.
    OldReplicaContinues "old_replica_continues",
    /// A replica stops because an agent claims to have seen a newer incarnation.
    AgentClaimStops "agent_claim_stops",
    /// Reports count whatever epoch they carry.
    AnyEpochReports "any_epoch_reports",
    /// A gang starts without its last worker.
    PartialGang "partial_gang",
    /// When one worker has failed, the others go on.
    GangLeftRunning "gang_left_running",
    /// A cancel of a job that is stopping anyway is answered and forgotten.
    CancelForgotten "cancel_forgotten",
    /// When an agent connects again, its drained node is back in service.
    DrainForgotten "drain_forgotten",
    /// A job counts as failed by itself when it has lost a worker through no fault of its own.
    LostIsFailed "lost_is_failed",
    /// A retried request is carried out again.
    DedupForgets "dedup_forgets",
    /// An agent that restarts knows nothing of tasks that have ended.
    RestartForgetsExits "restart_forgets_exits",
    /// A job that ended is queued again by a late report.
    EndedRunsAgain "ended_runs_again",
    /// Evicted fillers are killed at once.
    EvictionWithoutNotice "eviction_without_notice",
    /// GPUs that come free anyway are not counted before others are told to leave.
    EvictsAgain "evicts_again",
    /// A plan forgets its own evictions when it looks for fillers that were evicted too often.
    ForgetsOwnEvictions "forgets_own_evictions",
    /// The agent counts a task as gone when it has told its shim to end it.
    ExitToldEarly "exit_told_early",
    /// The time of a released task is booked twice.
    UsageTwice "usage_twice",
    /// A meter that changes its class forgets the time before.
    MeterGap "meter_gap",
    /// A queue is still charged for what was held for a gang that gave up its hold.
    QuotaKeepsHolds "quota_keeps_holds",
    /// Gangs pass the limits of their queue.
    LimitIgnored "limit_ignored",
    /// Gangs of one user pass the limit that their queue has for a user.
    UserLimitIgnored "user_limit_ignored",
    /// A user ends the jobs of others.
    UserEndsOthers "user_ends_others",
    /// The values of a job's environment are shown to all who may see the job.
    EnvShown "env_shown",
    /// Jobs and fillers do not leave for a reservation, and no breach is recorded.
    WindowForgotten "window_forgotten",
    /// A line of the ledger forgets of which model the GPUs were.
    BilledWithoutModel "billed_without_model",
    /// Apply walks over allocations in hash order.
    HashOrder "hash_order",
    /// A snapshot leaves out booked usage.
    SnapshotMissesTable "snapshot_misses_table",
    /// A snapshot leaves out the answers to requests, and its hash does not tell.
    SnapshotMissesRequests "snapshot_misses_requests",
    /// The cancel of a running job is refused, although it is carried out.
    RefusedButDone "refused_but_done",
    /// The agent never forgets a task that is over.
    ExitsPileUp "exits_pile_up",
    /// Reports of lost tasks are dropped.
    LostReportsDropped "lost_reports_dropped",
    /// A node that restarted keeps its tasks in the state.
    RebootIgnored "reboot_ignored",
    /// The log says that a batch is on disk before it was synced.
    AckBeforeSync "ack_before_sync",
    /// A vote is answered before it is on disk.
    VoteNotSynced "vote_not_synced",
    /// A replica starts from a snapshot whose name a killed process had not synced.
    SnapshotNameNotSynced "snapshot_name_not_synced",
    /// A damaged record in the middle of the log ends it: what follows is dropped.
    CorruptionTruncated "corruption_truncated",
    /// Reads are answered from what this replica has, without asking a quorum.
    StaleRead "stale_read",
    /// Node leases are renewed without a quorum behind the leader.
    RenewWithoutQuorum "renew_without_quorum",
    /// Each replica's archive loses the records of every hundredth entry.
    ArchiveLoses "archive_loses",
    /// Proposals wait without a bound.
    UnboundedQueue "unbounded_queue",
    /// Old segments of the log are kept, however far before the oldest snapshot they end.
    LogNeverPurged "log_never_purged",
    /// A replica that does not answer is asked again at once.
    RetryWithoutPause "retry_without_pause",
    /// A watcher of a job misses every third change.
    WatchSkips "watch_skips",
    /// A tenant is shown the jobs of all tenants.
    TenantSeesAll "tenant_sees_all",
    /// A command that was refused leaves no line in the audit.
    AuditForgets "audit_forgets",
    /// Two gangs whose first workers share a node get the same port to find each other.
    PortTwice "port_twice",
    /// A job that fails is started again more often than it may be.
    RestartsTooOften "restarts_too_often",
    /// Time limits end jobs 20 times too late.
    LimitTooLate "limit_too_late",
    /// A job that has failed starts again at once.
    RetryAtOnce "retry_at_once",
    /// The state forgets that a gang has to stand in one domain.
    LevelForgotten "level_forgotten",
    /// Cores and memory of a node are given away twice.
    CoresTwice "cores_twice",
    /// Others start on nodes that a gang has for itself.
    ExclusiveShared "exclusive_shared",
    /// Gangs start on the spare nodes of others.
    SpareGivenAway "spare_given_away",
    /// Neither the planner nor apply looks at the groups and the spread that a gang asks for.
    GroupsForgotten "groups_forgotten",
    /// Jobs of a queue go to nodes that its operator did not choose for it.
    PoolForgotten "pool_forgotten",
    /// Users choose any priority, whatever their queue allows.
    PriorityUnchecked "priority_unchecked",
    /// Jobs are tried by age alone.
    PriorityIgnored "priority_ignored",
    /// Nobody gives back what a queue is guaranteed.
    GuaranteeIgnored "guarantee_ignored",
    /// Gangs leave for others before they have had their GPUs as long as their queue says.
    MinimumRunIgnored "minimum_run_ignored",
    /// Attempts are replaced by larger ones, or by ones elsewhere, at once.
    ReplacedAtOnce "replaced_at_once",
    /// Fillers are served by age, and not by what they earn.
    ValueIgnored "value_ignored",
    /// A script is lost with the first of the jobs that share it.
    ScriptLost "script_lost",
    /// The archive gets the values of variables of jobs that have ended.
    ValuesArchived "values_archived",
    /// An array runs more tasks at once than it may.
    ArrayLimitIgnored "array_limit_ignored",
    /// A failed task counts as completed in its array.
    TaskFailureForgotten "task_failure_forgotten",
    /// Tasks of a cancelled array go on running.
    CancelMissesTasks "cancel_misses_tasks",
    /// A parent that failed counts as completed.
    FailedParentCounts "failed_parent_counts",
    /// A task starts although the same task of the parent array has failed.
    SameMeansAny "same_means_any",
    /// A job goes on waiting for what its parent can no longer do.
    OrphanWaits "orphan_waits",
    /// A job starts before its time to begin.
    BeginsEarly "begins_early",
    /// A job starts although it is on hold.
    HeldJobStarts "held_job_starts",
    /// New settings of a job are acknowledged and not stored.
    ChangeForgotten "change_forgotten",
    /// A running job gets time that the calendar has given away.
    LongerIntoWindow "longer_into_window",
    /// A job fails at its time limit although it asked to be queued again.
    ChainBreaks "chain_breaks",
    /// The signal before the time limit is not sent.
    WarningLost "warning_lost",
    /// A signal that a user sends to a job is acknowledged, and does not reach it.
    SignalLost "signal_lost",
    /// A job runs on a node that it has excluded.
    ExcludeIgnored "exclude_ignored",
    /// A job without GPUs takes cores that are kept for GPUs.
    GpuShareTaken "gpu_share_taken",
    /// A preemptible job keeps cores that a gang needs.
    PreemptibleStays "preemptible_stays",
    /// An ended job may be forgotten while a job that depends on it still waits.
    ParentForgotten "parent_forgotten",
    /// Of several jobs that end together, the operator's program hears only of the last.
    EndsSkipped "ends_skipped",
    /// A new file of a filler starts many instances before one of them has served.
    TrialUnlimited "trial_unlimited",
    /// A new file of a filler is trusted as soon as an instance of it was started.
    StartIsProof "start_is_proof",
    /// A canary replaces the other instances without being promoted.
    CanaryGoesOn "canary_goes_on",
    /// An old instance is told to end while its successor still warms up.
    LeavesForWarming "leaves_for_warming",
    /// An instance on a drained node is told to end before it has a successor.
    DrainBreaksFirst "drain_breaks_first",
    /// Of too many instances, those are ended that are ready.
    ScaleKeepsUnready "scale_keeps_unready",
    /// An instance whose probe fails stays on the ready list.
    HungStaysListed "hung_stays_listed",
    /// An instance whose probe fails is never replaced.
    HungKept "hung_kept",
    /// Instances of a silent node stay on the ready list.
    SilentStaysListed "silent_stays_listed",
    /// An instance starts at once on the node on which the last one has failed.
    FailedNodeAgain "failed_node_again",
    /// A failure on one node keeps a filler from all nodes.
    BackoffOfAll "backoff_of_all",
    /// A filler takes GPUs from one that earns more.
    CheapOutbids "cheap_outbids",
    /// A token report that a gateway resends is billed again.
    ReportTwice "report_twice",
    /// Revoking an API key is acknowledged, but changes nothing.
    RevokeForgotten "revoke_forgotten",
    /// A filler takes no GPUs from one that earns less.
    DearWaits "dear_waits",
    /// An instance that tries a new file and is not ready keeps a GPU that the minimum lacks.
    TrialKeepsGpu "trial_keeps_gpu",
    /// The minimum of a filler is not protected by the guarantee of its queue.
    MinimumEvicted "minimum_evicted",
    /// The minimum of a filler is packed although it asks to be spread.
    SpreadIgnored "spread_ignored",
    /// An instance starts on a node without its files although one that has them is free.
    CacheIgnored "cache_ignored",
    /// An instance starts on a node whose labels its filler rules out.
    LabelsIgnored "labels_ignored",
    /// The story of a filler lacks that an instance was told to end.
    EndUntold "end_untold",
    /// A node is sold to a second lease for the same time.
    SoldTwice "sold_twice",
    /// GPUs of a lease are not in service, and no billing record says so.
    BreachForgotten "breach_forgotten",
    /// Each billing record of a lease has the last minute of the one before it again.
    MinuteBilledTwice "minute_billed_twice",
    /// A node never asks its witnesses.
    NeverAsks "never_asks",
    /// A witness vouches even though the leader answers its heartbeats.
    AlwaysVouches "always_vouches",
    /// A witness stops vouching as soon as it has reconnected.
    VouchingEndsAtOnce "vouching_ends_at_once",
    /// Half of the witnesses are enough to extend a timeout.
    HalfVouches "half_vouches",
    /// Vouches extend a timeout that has expired.
    LateVouchExtends "late_vouch_extends",
    /// An extension counts from the last answer instead of the request.
    CountsFromAnswer "counts_from_answer",
    /// An extension permits launches.
    VouchLaunches "vouch_launches",
    /// An agent that the leader has rejected keeps asking and vouching.
    RejectionIgnored "rejection_ignored",
    /// An agent that has just started claims that it has never vouched.
    StartIsQuiet "start_is_quiet",
    /// An agent confirms its witnesses without saving them.
    WitnessesNotSaved "witnesses_not_saved",
    /// The leader assumes that a witness has not vouched since its last report.
    ReportProvesFuture "report_proves_future",
    /// The leader ignores when a witness last vouched.
    VouchAgeIgnored "vouch_age_ignored",
    /// The leader accepts the testimony of a single witness.
    OneWitnessProves "one_witness_proves",
    /// The leader ignores a node's earlier witnesses while it replaces them.
    OldWitnessesIgnored "old_witnesses_ignored",
    /// The leader ignores a node's new witnesses until the node has confirmed them.
    NewWitnessesIgnored "new_witnesses_ignored",
    /// The grace period counts from the last heartbeat instead of the end of the last extension.
    GraceFromHeartbeat "grace_from_heartbeat",
    /// A gang is stopped as soon as one of its nodes is unreachable.
    UnreachableStopsGang "unreachable_stops_gang",
    /// The leader does not wait for a job's tolerance before it declares the job's tasks lost.
    ToleranceNotAwaited "tolerance_not_awaited",
    /// A gang with a tolerance is stopped as soon as the heartbeat timeout of one of its nodes expires.
    ToleranceStopsGang "tolerance_stops_gang",
    /// An agent stops a task at the heartbeat timeout, although the task has a tolerance.
    AgentIgnoresTolerance "agent_ignores_tolerance",
    /// An attempt receives more tolerance than its queue allows.
    ToleranceUncapped "tolerance_uncapped",
    /// The wait after a restore does not include tolerances.
    RestoreIgnoresTolerance "restore_ignores_tolerance",
    /// The exit codes that an agent reports after a reboot are ignored.
    RebootForgetsResults "reboot_forgets_results",
    /// A restored cluster starts its jobs without waiting for its nodes.
    RestoreIgnoresNodes "restore_ignores_nodes",
    /// The operator's confirmation ends the wait after a restore, although nodes have not reported.
    ConfirmationEndsWait "confirmation_ends_wait",
    /// A failed check drains its node without waiting for the results of other nodes.
    DrainSkipsSurvey "drain_skips_survey",
    /// A rejoin token takes over the name of a node that is not down.
    RejoinTakesLiveNode "rejoin_takes_live_node",
    /// An agent ignores time limits during an outage.
    DeadlineIgnored "deadline_ignored",
    /// A step stays in the state after its workers have exited.
    StepOutlivesJob "step_outlives_job",
    /// A step starts without waiting for other steps to release their resources.
    StepNeverWaits "step_never_waits",
    /// An agent starts a step in a task that is not running under a current node lease.
    StepUnfenced "step_unfenced",
    /// A node token admits a machine under the name of an existing node.
    NameTakenOver "name_taken_over",
    /// A replacement token admits more than one machine.
    ReplacementReused "replacement_reused",
    /// A restore keeps the join tokens of the backup, which may have been revoked since.
    JoinTokenSurvives "join_token_survives",
    /// A repair starts before the node's tasks have exited.
    RepairBesideTasks "repair_beside_tasks",
    /// Repairs ignore `repair.max_nodes`.
    RepairsUnlimited "repairs_unlimited",
    /// Checks take any number of nodes out of service.
    BreakerIgnored "breaker_ignored",
    /// Automatic repairs continue after the circuit breaker has tripped.
    BreakerRepairs "breaker_repairs",
    /// A node returns to service although its test has failed.
    TestIgnored "test_ignored",
    /// A gang counts as hung if one of its workers makes no progress.
    OneWorkerHangs "one_worker_hangs",
    /// A hung gang is not stopped after its diagnosis.
    HangIgnored "hang_ignored",
    /// A new leader sets the cluster clock to its own system time.
    WallClockTrusted "wall_clock_trusted",
    /// `set-clock` does not compare the caller's time with the system clocks of the replicas.
    CallerClockTrusted "caller_clock_trusted",
    /// A rejected `set-clock` still advances the leader's clock.
    RejectedClockKept "rejected_clock_kept",
    /// A step ends when its first worker reports an exit.
    StepEndsEarly "step_ends_early",
    /// Work without GPUs does not evict fillers for their cores.
    FillersKeepCores "fillers_keep_cores",
    /// Roles without GPUs count neither for feasibility nor for backfill reservations.
    HeadNotCounted "head_not_counted",
    /// A replica in backoff leaves its GPUs to later jobs.
    ReplicaLosesPlace "replica_loses_place",
    /// A guarantee does not preempt work without GPUs.
    CoresBlockGuarantee "cores_block_guarantee",
    /// Queues with equal usage are served in alphabetical order.
    QueuesByName "queues_by_name",
    /// A provisional attempt is not stopped in time for a backfill reservation.
    ProvisionalStopsLate "provisional_stops_late",
    /// Jobs start above a limit on running jobs.
    RunningLimitIgnored "running_limit_ignored",
    /// A running job does not reserve its time limit in its budgets.
    BudgetReservesNothing "budget_reserves_nothing",
    /// A later job takes the last place under a queue's limit on running jobs from a job with a reservation.
    LaterJobTakesSlot "later_job_takes_slot",
    /// A later job uses the budget, or the user's last running job, that a job with a reservation needs.
    LaterJobTakesBudget "later_job_takes_budget",
    /// Jobs are placed on guest nodes.
    GuestRunsJobs "guest_runs_jobs",
    /// Preemptible work starts above a power limit.
    PowerIgnored "power_ignored",
    /// Witnesses are chosen in other sites, although local witnesses are turned on.
    RemoteWitnesses "remote_witnesses",
    /// An instance starts on a guest whose Slurm job is about to end.
    GuestEndIgnored "guest_end_ignored",
    /// A guest that is leaving relies on the leader to stop its tasks.
    GuestOverstays "guest_overstays",
}

#[cfg(rowen_chaos)]
static CHOSEN: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(u8::MAX);

/// Whether this is the bug that was chosen.
#[cfg(rowen_chaos)]
#[inline]
pub fn planted(bug: Bug) -> bool {
    CHOSEN.load(std::sync::atomic::Ordering::Relaxed) == bug as u8
}

/// No bug is planted in this build.
#[cfg(not(rowen_chaos))]
#[inline(always)]
pub const fn planted(_bug: Bug) -> bool {
    false
}

/// Chooses a bug for the whole process. `None`: no bug.
#[cfg(rowen_chaos)]
pub fn choose(bug: Option<Bug>) {
    CHOSEN.store(bug.map_or(u8::MAX, |bug| bug as u8), std::sync::atomic::Ordering::Relaxed);
}

/// The name of a job, filler or queue that makes the planner of a development build panic.
pub const PANICS: &str = "planted-panic";

/// Lets tests with real processes cause a panic in the planner. It does nothing in the optimized build.
#[inline]
pub fn panic_for(name: &str) {
    debug_assert_ne!(name, PANICS, "a planted panic");
}

/// Puts a list into another order each time, as a hash table would.
pub fn hash_order<T>(list: &mut [T]) {
    use std::sync::atomic::{AtomicUsize, Ordering};
    static TIMES: AtomicUsize = AtomicUsize::new(0);
    if !list.is_empty() {
        list.rotate_left(TIMES.fetch_add(1, Ordering::Relaxed) % list.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_nothing_is_planted_here() {
        let mut names: Vec<_> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Bug::ALL.len());
        assert!(Bug::ALL.iter().all(|bug| !planted(*bug)));
    }
}

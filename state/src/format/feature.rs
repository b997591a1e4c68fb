//! The table of all behavior that depends on the cluster version.
//!
//! Replicas of different builds apply the same log during a rolling upgrade. Every change to the commands that apply
//! accepts, to its behavior or to the data that it stores must therefore be a feature of a new version. That includes
//! bug fixes. To add a feature, add a row to the unreleased version and guard the change with [`crate::Cluster::has`].
//! Never compare a version with a number.

/// The newest cluster version that this build reads and writes.
pub const READS_VERSION: u32 = VERSIONS[VERSIONS.len() - 1];

/// The oldest cluster version at which a replica serves requests. It replays older versions, and then upgrades them.
pub const SERVED_VERSION: u32 = 7;

/// The newest cluster version that a release writes. This version and all earlier ones are frozen.
pub const RELEASED_VERSION: u32 = 7;

macro_rules! features {
    ($($version:literal => { $($(#[$doc:meta])+ $name:ident,)* })+) => {
        /// The versions in the table. The open version is listed even while it has no features.
        const VERSIONS: &[u32] = &[$($version),+];

        /// A behavior or a stored format that a cluster has from a certain version on.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($($(#[$doc])+ $name,)*)+
        }

        impl Feature {
            /// The cluster version that introduced the feature.
            pub const fn since(self) -> u32 {
                match self {
                    $($(Feature::$name => $version,)*)+
                }
            }
        }
    };
}

features! {
    2 => {
        /// The archive digest is a sum, so any part of the archive can be checked against it.
        ArchiveDigest,
        /// The archive keeps the nodes of a job's earlier attempts.
        AttemptHistory,
        /// Requests from outside the cluster are written to the audit log.
        Audit,
        /// Reservations and maintenance windows.
        Calendar,
        /// Tasks report their checkpoints.
        Checkpoints,
        /// The heartbeat timing is stored in the state and shared by all replicas.
        ClusterTiming,
        /// Fillers can wait for GPUs to settle, limit their evictions and record their last failure.
        FillerSettling,
        /// A pending placement can preempt gangs, and can wait for allocations that are already stopping.
        GangPreemption,
        /// A gang that loses a node keeps its other nodes.
        HotSwap,
        /// A filler instance that is leaving is replaced before it stops.
        InstanceReplacement,
        /// Groups, spreads, node filters, elastic jobs, spare nodes and job moves.
        JobShapes,
        /// The GPUs used by gangs are recorded for each hour.
        LoadHistory,
        /// Faults of individual GPUs and links.
        PartHealth,
        /// Queues with guarantees and limits.
        Queues,
        /// A requeued job's waiting time starts again.
        RequeueTime,
        /// Operators and the cluster have reserved room in the table of recent requests.
        RequestReserve,
        /// Fractions of a GPU, and usage metered in GPU-microseconds.
        SharedGpus,
        /// Each tenant has its own job numbers and a limit on its jobs.
        Tenants,
        /// Access tokens and revoked certificates.
        Tokens,
        /// A finished job with a long specification counts as several toward the history limit.
        WeightedHistory,
    }
    3 => {
        /// Nodes and jobs without GPUs.
        CpuJobs,
        /// Creating the first queue also creates the `default` queue.
        DefaultQueue,
        /// A working directory can start with `~`.
        HomeDirectory,
        /// Arrays, dependencies, holds, signals and changes to submitted jobs.
        JobControl,
        /// The operator's hook runs once for each finished job.
        JobEndHook,
        /// Job names can contain capital letters and more punctuation.
        JobLabels,
        /// Prices, buyers, leases and billing.
        Market,
        /// The cores and memory of a stopping attempt stay with the job's next attempt on the same GPUs.
        NextAttemptKeepsCores,
        /// A job records which of its label rules came from its queue.
        NodePools,
        /// A calendar window that ends returns its nodes before the next one opens.
        OrderedWindows,
        /// A failed job backs off, and nodes on which jobs fail are avoided.
        RetryBackoff,
        /// Rolling updates, canaries, health probes and event histories for fillers.
        Rollouts,
        /// Users' secrets.
        Secrets,
        /// Jobs share their scripts and environments, which are dropped when the jobs finish.
        SharedTexts,
        /// Reasons and errors are stored as data instead of sentences.
        StructuredReasons,
        /// Agents report what their tasks have used.
        TaskUsage,
        /// Jobs and tokens belong to users, and queues can limit each user.
        Users,
    }
    4 => {
        /// The leader accepts REST requests that a follower forwards. Apply does not depend on this.
        RestForwarding,
        /// A job can have an accounting label that is not its tenant.
        AccountLabels,
        /// A lease costs the prices that were announced for its time, and not those in force at its purchase.
        AnnouncedPrices,
        /// An array task that backs off after a failure blocks no other task.
        ArrayBackoff,
        /// The throttle of an array can be changed.
        ArrayThrottle,
        /// A CPU job that would wait borrows the cores of idle GPUs, and is preemptible for that attempt.
        BorrowedCores,
        /// Tokens, certificates and people with equal names are different users, and so are people in different tenants.
        DistinctUsers,
        /// Rejected commands are stored and audited as codes and fields, so that no message affects the state hash.
        ErrorCodes,
        /// Audit lines contain no raw control characters.
        EscapedAudit,
        /// Failed jobs and failed launches are counted.
        FailureCounts,
        /// Time that a buyer loses to an outage or to a failed SSH server is credited.
        FaultCredits,
        /// The GPU time of jobs is classified as productive, starting, lost or waiting, and summed by month.
        Goodput,
        /// Cores and memory count toward a queue's and a user's fair share.
        HostFairShare,
        /// API keys, token prices and billing, served and autoscaled fillers, and private or authenticated cached files.
        HostedModels,
        /// Nodes and replicas join with tokens, and a new fabric can be required to keep all nodes.
        JoinTokens,
        /// Nodes that cannot launch tasks are avoided, and then taken out of service.
        LaunchFailures,
        /// A lease's SSH keys can be changed, and its nodes know each other.
        LeaseAccess,
        /// Billing records include reclaims and low credit, and are delivered to the operator's hook.
        LeaseEvents,
        /// Jobs may run on nodes that a future lease will take, and are preempted before it begins.
        LeasePreemption,
        /// An agent with a new directory is rejected while tasks may still run on its node, even if the node is lost.
        LeasedNodeFencing,
        /// A waiting job can have a backfill reservation against a limit.
        LimitReservations,
        /// A user name is bound to an issuer and a subject at the login provider.
        LoginBindings,
        /// A job can reclaim the guarantees of its queue's ancestors and of GPU models, also from gangs that borrow only
        /// some of their GPUs, and together with spot leases.
        NestedGuarantees,
        /// Health checks, repairs, probation and the fault history of nodes.
        NodeCare,
        /// A fault that an operator reported remains the operator's to clear, even if an agent also reports it.
        OperatorFaults,
        /// A job can be diagnosed and restarted if it stops making progress.
        ProgressDeadlines,
        /// The state records the settings that must be equal on all replicas.
        ReplicaSettings,
        /// A finished job keeps its inputs for a day, and can run again.
        Reruns,
        /// A revision on trial changes no instance count and is rolled back if it fails, a filler can be restarted, a
        /// deployment replaces instances only if they would run differently, and a failure names a removed secret.
        SafeRollouts,
        /// On-demand and reserved sales leave room for all guarantees, and a buyer's job never ends a lease.
        SafeSales,
        /// Rules for terms, nodes and approvals; signed and voidable quotes; addresses on invoices.
        SaleRules,
        /// A spot lease can lose some of its nodes instead of ending.
        ShrinkingLeases,
        /// A job that was cancelled for an unmet dependency does not satisfy `not-ok`.
        SkippedParents,
        /// Jobs keep their Slurm attributes, and can be singletons, wait for any dependency or refuse to be requeued.
        SlurmJobs,
        /// Steps, batch jobs and interactive jobs.
        Steps,
        /// Extending a time limit withdraws its warning.
        WarningWithdrawal,
        /// Nodes vouch for each other during a control plane outage, and report when their tasks ended during one.
        Witnesses,
    }
    5 => {
        /// One entry can record the connections and losses of many nodes, and an unchanged node reconnects without one.
        NodeBatches,
        /// One entry can submit several jobs.
        BatchedSubmissions,
        /// A check stops no job until other nodes have run it, so that the circuit breaker can trip first.
        CheckSurveys,
        /// A join token can let machines take over the names of nodes that are down.
        RejoinTokens,
        /// A node that went down during a lease can be repaired after the lease.
        RepairsAfterLeases,
        /// Goodput attributes losses to outages, and counts no wait of a job that needs a new lease.
        GoodputCauses,
        /// The hash of a node's health record covers a digest of its history instead of every event.
        NodeHistoryDigest,
        /// A faulty GPU can let its tasks finish, and an agent can change the reason and the severity of its fault.
        GpuCordons,
        /// A singleton compares the names that were given to Slurm's commands, which the cluster's names can conflate.
        OriginalNames,
        /// Closed token records move from the state to the billing store.
        BillingStore,
        /// The leader marks a replica whose shared settings are all defaults. Apply does not depend on this.
        ReportedSettings,
        /// Tokens cost the price at which their request was admitted.
        AdmissionPrices,
        /// Buyers have weights, limits and reserved throughput for hosted models.
        FairTokens,
        /// A filler can have SIGTERM sent only to its main process.
        MainProcessSignals,
        /// A job that is billed by the GPU-hour keeps nothing from others that it does not pay for.
        PaidResources,
        /// Sales count only the GPUs that placement can use, and leave room for jobs that wait for a repair.
        SalesDuringRepairs,
        /// A job that is billed by the GPU-hour yields to all other jobs, and has no backfill reservation.
        HourlyJobsYield,
        /// A restore skips identifiers, and holds back repairs and lease hooks. Every restored cluster has this version.
        SafeRestores,
        /// A job can keep running for a limited time on a node whose heartbeat timeout has expired.
        Tolerance,
        /// A queue can limit its jobs' time and accounts, and provide a default time limit and default resources.
        QueuePolicies,
        /// The exit codes that an agent reports after a reboot count.
        ResultsSurviveReboots,
        /// Each allocation with GPUs has an IMEX channel.
        ImexChannels,
        /// The CPU time and memory of each step and of a batch script are recorded.
        StepUsage,
        /// A job that is stopping at its time limit can be requeued.
        RequeueAtLimit,
        /// A job's dependencies, start time, excluded nodes, nice value and comment can change, and its time limit can
        /// be reduced by an amount.
        ConditionChanges,
        /// Jobs can request mail.
        Mail,
        /// A job can have roles and replicas, and a queue can set the value of extra replicas.
        Roles,
        /// Jobs and fillers can run Kubernetes pods.
        Pods,
        /// An instance of a filler can have workers on several nodes.
        InstanceGangs,
        /// Jobs can use the nodes' file cache.
        JobFiles,
        /// Repeated failures of a filler discard its compiled kernels.
        KernelResets,
        /// Buyers can submit batches of inference requests.
        Batches,
        /// A queue can warn and cancel jobs whose GPUs are idle.
        IdleLimits,
        /// The daily use of each API key, and the time that jobs lose to fillers and leases, are recorded.
        SalesStatistics,
    }
    6 => {
        /// Work without GPUs can preempt and be preempted like a gang, and its pending placements set cores aside.
        PendingCores,
        /// The planner records why an extra replica waits, and that a job lacks ports.
        ExtraReasons,
        /// A launch that fails for lack of a usable Unix account never counts against the node, and the job backs off.
        MissingAccounts,
        /// All replicas of a job share one IMEX channel, and those that start and restart together share their GPUs.
        SharedChannels,
        /// A role can have a readiness timeout, and can use the nodes of another queue.
        RoleSettings,
        /// The idle limit also applies to a job that is starting.
        IdleStarts,
        /// A job records the starts and stops of its replicas. They hang together and share the cause of a restart. A
        /// required replica cannot escape its limit on restarts, and the wait after a restore does not count toward `below_min`.
        ReplicaSupervision,
        /// One component of a batch job can be canceled.
        ComponentCancels,
        /// An instance that fails a gateway's test is replaced, failures on one node roll back no revision, and an update
        /// keeps the measured value.
        InstanceTests,
        /// A revision of a filler records the commits of its repositories.
        PinnedWeights,
        /// The batch store has an identity, buyers have batch limits, batches wait for funds, and models share spare GPUs.
        SharedBatches,
        /// Nodes can be guests in another scheduler's jobs.
        Guests,
        /// A waiting job of pods can change, can wait for a ResourceQuota and can start at once after a restore. Finished
        /// pods release their GPUs, and filler instances can have disruption budgets.
        ManagedPods,
        /// Payments can have references and refunds, a token can record them up to a daily cap, and the low-credit event
        /// also covers prepaid credit.
        Prepayment,
        /// Buyers have members, their tokens have a separate limit, and they can forbid stored Responses. API keys have
        /// an owner, and can be limited to inference or refuse to wait.
        Members,
        /// The GUIDs of ports are recorded, and each buyer that leases nodes can have a private InfiniBand partition.
        Partitions,
        /// Witnesses and restarts can stay within a site, and prices and autoscaling can depend on the site.
        Sites,
        /// Sites and power domains can have limits in watts.
        PowerLimits,
        /// A job can request mail without behaving like a Slurm job.
        NativeMail,
    }
    7 => {
        /// The planner records that it skips a job or filler after a panic.
        PlannerFailures,
        /// A new attempt of a job removes the replicas without GPUs that its role no longer has. A filler can
        /// name an extra replica as its victim although an earlier decision of the plan has stopped it.
        SurplusReplicas,
        /// An approval must cover the amount of a lease, which can be only slightly higher than its quote.
        ApprovedAmounts,
        /// The causes of a task's end and of an instance's move are stored, instead of being inferred from messages
        /// and from the nodes. Goodput counts every preemption of a replica as one.
        TypedCauses,
        /// A job keeps its GPUs after a failure, the cause of a failure is decided after all exits, and replacements and
        /// growth can preempt gangs.
        Recovery,
        /// The survivors of a failure have their own grace period.
        FailureNotices,
        /// A cluster has a default tolerance for gangs on several nodes.
        DefaultTolerance,
        /// The restart limits of a job can be changed, and can reset at each checkpoint.
        RestartLimits,
        /// Goodput counts the workers that a shrunken job lacks.
        MissingWorkers,
        /// A job can declare that it saves a checkpoint on notice, which lets Rowen move it and start it provisionally.
        CheckpointOnNotice,
        /// A node that is missing heartbeats receives no new work, and is not for sale.
        LateNodes,
        /// The leased nodes of a returning site get time to reconnect, even if the site's nodes were lost or forgotten.
        SiteReturns,
        /// The wait after a restore is logged, an operator can shorten it, and it can end for one site.
        RestoreWaits,
        /// The cluster records that it has had three replicas.
        Redundancy,
        /// Every replica accepts the standby connections of agents.
        Standbys,
        /// The only replica of a cluster can change its address.
        ReplicaMoves,
        /// The totals of guests exclude control plane outages.
        GuestOutages,
        /// An autoscaled filler can keep the instances that it no longer needs, until other work wants their GPUs.
        WarmInstances,
        /// The fee for reserved throughput counts as it accrues, and all running charges end with the buyer's credit.
        OneBalance,
        /// A buyer can be suspended or closed, and a refund that a token may not record waits for an operator.
        BuyerStatus,
        /// SSH keys and batch files have owners, a member cannot lift an administrator's limits, and the batches of a
        /// removed member continue.
        MemberLimits,
        /// A model can have aliases, a rolling update waits for answers, and an answer that it cuts is not billed.
        ModelUpdates,
        /// A queue can limit the number, size and GPU-hours of its jobs.
        JobLimits,
        /// A completed replica keeps its GPUs only on the nodes where a peer runs.
        EarlyRelease,
        /// Goodput counts a job with roles as one job, instead of one for each required replica.
        WholeStarts,
        /// A calendar window that has passed during a control plane outage is recorded as a breach, and does not open.
        MissedWindows,
    }
    8 => {
        /// Reserved throughput has no fee while its filler lacks the reserved instances.
        UnservedThroughput,
        /// An outage is credited afterward if a leased node's tasks turn out to have ended during it.
        LateOutageCredits,
        /// A job and a revision of a filler record the versions of the sources of their cached files.
        SourceVersions,
        /// A job, a tenant or the cluster can share logs.
        SharedLogs,
        /// The market's secret and the internal SSH key of a lease can be replaced.
        KeyReplacement,
        /// Only the tasks of one tenant share a GPU, and a hosted model shares it with no job.
        SeparateShares,
        /// An instance of a hosted model must require its key on every route that runs the model.
        GuardedEngines,
        /// A Unix account belongs to one tenant, user IDs are assigned, a name from a login needs an explicit claim to
        /// select an account, an instance without an account counts as failed, and an interactive job tries other nodes.
        Accounts,
        /// An upgraded cluster that has no sales rules receives those of a new cluster.
        UpgradedSaleRules,
    }
}

impl Feature {
    /// Whether a cluster of `version` has the feature.
    pub const fn is_in(self, version: u32) -> bool {
        version >= self.since()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_consecutive_and_at_most_one_is_open() {
        assert_eq!(VERSIONS, (2..=READS_VERSION).collect::<Vec<_>>());
        assert!((RELEASED_VERSION..=RELEASED_VERSION + 1).contains(&READS_VERSION));
    }
}

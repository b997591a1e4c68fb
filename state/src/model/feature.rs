//! The table of all behavior that depends on the cluster version.
//!
//! Replicas of different builds apply the same log during a rolling upgrade. Every change to the commands that apply
//! accepts, to its behavior or to the data that it stores must therefore be a feature of a new version. That includes
//! bug fixes. To add a feature, add a row to the unreleased version and guard the change with [`crate::Cluster::has`].
//! Never compare a version with a number. When [`SERVED_VERSION`] rises, its rows move from [`Feature`] to `Earlier`.

/// The newest cluster version that this build reads and writes.
pub const READS_VERSION: u32 = 8;

/// The oldest cluster version at which a replica serves requests. It replays older versions, and then upgrades them.
pub const SERVED_VERSION: u32 = 7;

/// The newest cluster version that a release writes. This version and all earlier ones are frozen.
pub const RELEASED_VERSION: u32 = 7;

/// A behavior or a stored format that a cluster has from a certain version on.
pub trait Gate: Copy {
    /// The cluster version that introduced it.
    fn version(self) -> u32;
}

// At most one version is open.
const _: () = assert!(READS_VERSION - RELEASED_VERSION <= 1);

macro_rules! features {
    ($(#[$about:meta])+ $vis:vis enum $table:ident { $($version:literal => { $($(#[$doc:meta])+ $name:ident,)* })+ }) => {
        $(#[$about])+
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $vis enum $table {
            $($($(#[$doc])+ $name,)*)+
        }

        impl $table {
            /// The cluster version that introduced the feature.
            $vis const fn since(self) -> u32 {
                match self {
                    $($($table::$name => $version,)*)+
                }
            }

            /// Whether a cluster of `version` has the feature.
            $vis const fn is_in(self, version: u32) -> bool {
                version >= self.since()
            }
        }

        impl Gate for $table {
            fn version(self) -> u32 {
                self.since()
            }
        }
    };
}

features! {
    /// The features that a serving cluster can lack, because its rolling upgrade has not finished.
    pub enum Feature {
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
            /// A job can preempt, and wait for, gangs on other nodes that use a limit which it needs.
            VictimsForLimits,
            /// The idle GPUs of an exclusive job's nodes count toward its limits, guarantees and budgets.
            ExclusiveUsage,
            /// An interrupted job can restart with the time that its budgets cover.
            ShortRestarts,
            /// A gang can move onto the nodes of a spot lease.
            MovesOntoLeases,
            /// An array task that keeps its GPUs also keeps its turn.
            KeptArrayTurns,
            /// Colleagues' jobs are charged to teams, a queue can list its members, and login nodes can join.
            Teams,
            /// A tenant that becomes a buyer keeps the shared queues.
            BuyersKeepQueues,
            /// GPU time and tokens are recorded by day, and agents report how long a job's GPUs were idle.
            Ledger,
            /// A queue can set what counts as idle, a job can ask for a longer start, and a warning reaches its tasks.
            IdleRules,
            /// The archive lists finished jobs by the day of their end and by their user.
            HistoryIndex,
            /// A job can ask for a port of its own.
            JobPorts,
            /// A filler can serve teams without a price, and their members can have personal API keys.
            TeamModels,
            /// A job that is preempting other work cannot raise its time limit beyond its budgets.
            PendingExtensions,
            /// The audit log has the ID of a new job, and the changed settings of a queue or a team.
            AuditDetails,
        }
    }
}

features! {
    /// The features that every serving cluster has. Only replay and the stored formats depend on them.
    pub(crate) enum Earlier {
        2 => {
            /// The archive digest is a sum, so any part of the archive can be checked against it.
            ArchiveDigest,
            /// The archive keeps the nodes of a job's earlier attempts.
            AttemptHistory,
            /// Requests from outside the cluster are written to the audit log.
            Audit,
            /// Reservations and maintenance windows.
            Calendar,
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
            /// Jobs share their scripts and environments, which are dropped when the jobs finish.
            SharedTexts,
            /// Reasons and errors are stored as data instead of sentences.
            StructuredReasons,
            /// Jobs and tokens belong to users, and queues can limit each user.
            Users,
        }
        4 => {
            /// A lease costs the prices that were announced for its time, and not those in force at its purchase.
            AnnouncedPrices,
            /// An array task that backs off after a failure blocks no other task.
            ArrayBackoff,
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
            /// A user name is bound to an issuer and a subject at the login provider.
            LoginBindings,
            /// A job can reclaim the guarantees of its queue's ancestors and of GPU models, also from gangs that borrow only
            /// some of their GPUs, and together with spot leases.
            NestedGuarantees,
            /// Health checks, repairs, probation and the fault history of nodes.
            NodeCare,
            /// A fault that an operator reported remains the operator's to clear, even if an agent also reports it.
            OperatorFaults,
            /// A finished job keeps its inputs for a day, and can run again.
            Reruns,
            /// A revision on trial changes no instance count and is rolled back if it fails, a filler can be restarted, a
            /// deployment replaces instances only if they would run differently, and a failure names a removed secret.
            SafeRollouts,
            /// On-demand and reserved sales leave room for all guarantees, and a buyer's job never ends a lease.
            SafeSales,
            /// Rules for terms, nodes and approvals; signed and voidable quotes; addresses on invoices.
            SaleRules,
            /// A job that was cancelled for an unmet dependency does not satisfy `not-ok`.
            SkippedParents,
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
            /// A job that is billed by the GPU-hour keeps nothing from others that it does not pay for.
            PaidResources,
            /// Sales count only the GPUs that placement can use, and leave room for jobs that wait for a repair.
            SalesDuringRepairs,
            /// A job that is billed by the GPU-hour yields to all other jobs, and has no backfill reservation.
            HourlyJobsYield,
            /// A restore skips identifiers, and holds back repairs and lease hooks. Every restored cluster has this version.
            SafeRestores,
            /// The exit codes that an agent reports after a reboot count.
            ResultsSurviveReboots,
            /// Each allocation with GPUs has an IMEX channel.
            ImexChannels,
            /// A job that is stopping at its time limit can be requeued.
            RequeueAtLimit,
            /// Jobs can request mail.
            Mail,
            /// Repeated failures of a filler discard its compiled kernels.
            KernelResets,
            /// Buyers can submit batches of inference requests.
            Batches,
            /// The daily use of each API key, and the time that jobs lose to fillers and leases, are recorded.
            SalesStatistics,
        }
        6 => {
            /// Work without GPUs can preempt and be preempted like a gang, and its pending placements set cores aside.
            PendingCores,
            /// A launch that fails for lack of a usable Unix account never counts against the node, and the job backs off.
            MissingAccounts,
            /// All replicas of a job share one IMEX channel, and those that start and restart together share their GPUs.
            SharedChannels,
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
            /// The batch store has an identity, buyers have batch limits, batches wait for funds, and models share spare GPUs.
            SharedBatches,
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
        }
        7 => {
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
            /// A cluster has a default tolerance for gangs on several nodes.
            DefaultTolerance,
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
            /// The only replica of a cluster can change its address.
            ReplicaMoves,
            /// The totals of guests exclude control plane outages.
            GuestOutages,
            /// The fee for reserved throughput counts as it accrues, and all running charges end with the buyer's credit.
            OneBalance,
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
    }
}

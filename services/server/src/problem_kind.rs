//! The list of all kinds of problems. Each kind is a value of the `kind` label of `rowen_problems`, and has an alert in
//! `deploy/prometheus/alerts.yml` and a runbook in `docs/guides/`. This module detects nothing.

use rowen_api::v1;

/// The most characters in a problem's list of names.
pub(crate) const LIST_CHARS: usize = 200;

/// One entry under *Problems* in `rowen status`. [`Kind::problem`] creates it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) kind: Kind,
    /// What is wrong. It includes the advice, unless [`Kind::advising`] has created the problem.
    fact: String,
    /// What the operator should do, or an empty string.
    pub(crate) advice: String,
    /// The host list of all affected nodes, or an empty string.
    pub(crate) nodes: String,
}

macro_rules! kinds {
    ($($kind:ident $name:literal $alert:literal $runbook:literal,)*) => {
        /// A kind of problem. Programs rely on the names, so never change them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Kind {
            $($kind,)*
        }

        impl Kind {
            pub(crate) const ALL: &[Kind] = &[$(Kind::$kind,)*];

            /// The name in metrics and JSON.
            pub(crate) fn name(self) -> &'static str {
                match self { $(Kind::$kind => $name,)* }
            }

            /// The name of the Prometheus alert.
            pub(crate) fn alert(self) -> &'static str {
                match self { $(Kind::$kind => $alert,)* }
            }

            /// The heading of the runbook.
            pub(crate) fn runbook_title(self) -> &'static str {
                match self { $(Kind::$kind => $runbook,)* }
            }
        }
    };
}

kinds! {
    NoQuorum "no_quorum" "RowenStandsStill" "The cluster has no leader",
    NoLeader "no_leader" "RowenStandsStill" "The cluster has no leader",
    ReplicaDown "replica_down" "RowenReplicaMissing" "A replica is gone",
    RedundancyLost "redundancy_lost" "RowenRedundancyLost" "A replica is gone",
    ReplicaNotReady "replica_not_ready" "RowenReplicaNotReady" "A replica is gone",
    ReplicaSlow "replica_slow" "RowenReplicaSlow" "A replica is sick",
    ReplicaClockBehind "replica_clock_behind" "RowenReplicaClockBehind" "A replica is sick",
    MembershipPending "membership_pending" "RowenMembershipPending" "A wait is overdue",
    ReplicaDiskFull "replica_disk_full" "RowenDiskNearlyFull" "A disk is full",
    ReplicaDiskStalled "replica_disk_stalled" "RowenReplicaDiskStalled" "A disk has stalled",
    LeaderIsolated "leader_isolated" "RowenLeaderIsolated" "The leader cannot reach the nodes",
    SettingsDiffer "settings_differ" "RowenSettingsDiffer" "Settings differ",
    LargeSnapshot "large_snapshot" "RowenSnapshotLarge" "The state is too large",
    BillingRecordsMissing "billing_records_missing" "RowenBillingRecordsMissing" "Billing records are missing",
    BackupOverdue "backup_overdue" "RowenBackupOld" "Backups are failing",
    ClockBehind "clock_behind" "RowenClockBehind" "The clock is behind",
    ClockAhead "clock_ahead" "RowenClockAhead" "The clock is ahead",
    CertificateExpiring "certificate_expiring" "RowenCertificateExpires" "A certificate expires",
    CertificateExpired "certificate_expired" "RowenCertificateExpired" "A certificate expires",
    CertificateUntrusted "certificate_untrusted" "RowenCertificateUntrusted" "A node has the old CA",
    CaReplacementUnfinished "ca_replacement_unfinished" "RowenCaReplacementUnfinished" "A node has the old CA",
    HookFailing "hook_failing" "RowenHookFails" "A hook is failing",
    HookSlow "hook_slow" "RowenHookBacklog" "A hook is failing",

    RestoreUnfinished "restore_unfinished" "RowenRestoreUnfinished" "Finish a restore",
    OldReplicas "old_replicas" "RowenOldReplicas" "Old replicas return",
    NewerIncarnation "newer_incarnation" "RowenNewerIncarnation" "Old replicas return",

    SiteUnreachable "site_unreachable" "RowenSiteUnreachable" "A site is unreachable",
    SiteDown "site_down" "RowenSiteUnreachable" "A site is unreachable",
    PowerLimitExceeded "power_limit_exceeded" "RowenPowerLimitExceeded" "A power limit is exceeded",
    PowerMisdeclared "power_misdeclared" "RowenPowerMisdeclared" "A power limit is exceeded",
    NodeDown "node_down" "RowenNodesLost" "A node is dead",
    NodeWithoutAgent "node_without_agent" "RowenNodesWithoutAgent" "A node is dead",
    JobsAwaitNodes "jobs_await_nodes" "RowenJobsAwaitNodes" "Jobs wait for unreachable nodes",
    WitnessesBlocked "witnesses_blocked" "RowenWitnessesBlocked" "Witnesses are blocked",
    NodeDiskFull "node_disk_full" "RowenNodeDiskNearlyFull" "A disk is full",
    NodeDiskStalled "node_disk_stalled" "RowenNodeDiskStalled" "A disk has stalled",
    NodeNeedsOperator "node_needs_operator" "RowenNodeNeedsOperator" "A node needs an operator",
    TaskUnkillable "task_unkillable" "RowenTaskUnkillable" "A task cannot be killed",
    BreakerTripped "breaker_tripped" "RowenHealthBreakerTripped" "The circuit breaker has tripped",
    CheckFailing "check_failing" "RowenCheckFails" "A node is degraded",
    NodeSuspect "node_suspect" "RowenNodeSuspect" "A node is degraded",
    NvlinkDomainsDiffer "nvlink_domains_differ" "RowenNvlinkDomainsDiffer" "A node is degraded",
    NodeCordoned "node_cordoned" "RowenNodesCordoned" "A node is degraded",
    NodeOnProbation "node_on_probation" "RowenNodesOnProbation" "A node is degraded",
    FaultyParts "faulty_parts" "RowenFaultyParts" "A node is degraded",
    GpusThrottled "gpus_throttled" "RowenGpusThrottled" "A node is degraded",
    PortFaulty "port_faulty" "RowenPortFaulty" "A node is degraded",
    PortsUnmatched "ports_unmatched" "RowenPortsUnmatched" "A node is degraded",

    PlannerFailed "planner_failed" "RowenPlannerFailed" "The scheduler has failed",
    PlannerSkipsWork "planner_skips_work" "RowenPlannerSkipsWork" "The scheduler has failed",
    GuaranteesExceedCluster "guarantees_exceed_cluster" "RowenGuaranteesExceedCluster" "Guarantees exceed the cluster",
    AccountUnusable "account_unusable" "RowenAccountUnusable" "Unix users of tasks",
    RootJobs "root_jobs" "RowenRootJobs" "Unix users of tasks",
    WaitOverdue "wait_overdue" "RowenWaitOverdue" "A wait is overdue",
    NoPodScheduler "no_pod_scheduler" "RowenPodSchedulerMissing" "Pods are not scheduled",
    NoGateway "no_gateway" "RowenGatewayMissing" "A wait is overdue",
    FillerNotReady "filler_not_ready" "RowenFillerServesNothing" "A filler has no ready instance",
    ModelUnavailable "model_unavailable" "RowenModelUnavailable" "A filler has no ready instance",
    InstanceFailed "instance_failed" "RowenInstanceFailed" "A filler has no ready instance",
    BatchStoreUnusable "batch_store_unusable" "RowenBatchStoreUnusable" "A wait is overdue",
    GatewayUnlinked "gateway_unlinked" "RowenGatewayUnlinked" "A wait is overdue",
    GuestJobsFailing "guest_jobs_failing" "RowenGuestJobsFail" "A wait is overdue",
    LeaseLacksGpus "lease_lacks_gpus" "RowenLeaseBreached" "A lease lacks GPUs",
    DeprovisioningOverdue "deprovisioning_overdue" "RowenNodesNotHandedBack" "A hook is failing",
    KeysSuspended "keys_suspended" "RowenKeysSuspended" "Finish a restore",
    MarketClosed "market_closed" "RowenMarketClosed" "Finish a restore",
    RefundUnrecorded "refund_unrecorded" "RowenRefundUnrecorded" "Sales are unsafe",
    SalesUnlimited "sales_unlimited" "RowenSalesUnlimited" "Sales are unsafe",
    RootBuyers "root_buyers" "RowenRootBuyers" "Sales are unsafe",
    PartitionWrong "partition_wrong" "RowenPartitionWrong" "Sales are unsafe",
    PortsUnknown "ports_unknown" "RowenPortsUnknown" "Sales are unsafe",

    // During a rolling upgrade, a replica of another release can report a kind that is not in this list.
    Unclassified "unclassified" "RowenUnclassifiedProblem" "Settings differ",
}

impl Kind {
    /// A problem of this kind.
    pub(crate) fn problem(self, fact: impl Into<String>) -> Problem {
        self.advising(fact.into(), "")
    }

    /// A problem whose advice `rowen doctor` shows separately, or another problem can replace.
    pub(crate) fn advising(self, fact: String, advice: &str) -> Problem {
        Problem { kind: self, fact, advice: advice.to_owned(), nodes: String::new() }
    }

    /// The kind that another replica has reported by name.
    pub(crate) fn named(name: &str) -> Kind {
        Kind::ALL.iter().copied().find(|kind| kind.name() == name).unwrap_or(Kind::Unclassified)
    }

    /// The link to the runbook, relative to the root of the repository.
    pub(crate) fn runbook(self) -> String {
        let anchor = self.runbook_title().to_lowercase().replace(' ', "-");
        format!("{}#{anchor}", self.runbook_page())
    }

    fn runbook_page(self) -> &'static str {
        match self {
            Kind::BillingRecordsMissing
            | Kind::LeaseLacksGpus
            | Kind::RefundUnrecorded
            | Kind::SalesUnlimited
            | Kind::RootBuyers
            | Kind::PartitionWrong
            | Kind::PortsUnknown => "docs/guides/sales-emergencies.md",
            Kind::GuaranteesExceedCluster => "docs/guides/users-and-teams.md",
            Kind::AccountUnusable | Kind::RootJobs => "docs/guides/isolation.md",
            _ => "docs/guides/emergencies.md",
        }
    }
}

impl Problem {
    pub(crate) fn on_nodes(self, nodes: String) -> Problem {
        Problem { nodes, ..self }
    }

    /// The text for the operator.
    pub(crate) fn message(&self) -> String {
        match self.advice.as_str() {
            "" => self.fact.clone(),
            advice => format!("{}; {advice}", self.fact),
        }
    }

    pub(crate) fn to_proto(&self) -> v1::Problem {
        v1::Problem {
            kind: self.kind.name().to_owned(),
            message: self.message(),
            alert: self.kind.alert().to_owned(),
            runbook: self.kind.runbook(),
            summary: self.fact.clone(),
            advice: self.advice.clone(),
            nodes: self.nodes.clone(),
        }
    }
}

/// A host list for a message.
pub(crate) fn listed(names: &[String]) -> String {
    rowen_views::words::shortened(&rowen_topology::hostlist::compress(names), LIST_CHARS)
}

/// The messages alone, for the protocol's fields that have no kinds.
pub(crate) fn messages(problems: &[Problem]) -> Vec<String> {
    problems.iter().map(Problem::message).collect()
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs};

    use super::*;

    fn read(path: &str) -> String {
        let file = format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"));
        fs::read_to_string(file).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    #[test]
    fn names_are_unique_and_an_unknown_name_is_unclassified() {
        assert!(Kind::ALL.iter().all(|kind| Kind::named(kind.name()) == *kind));
        assert_eq!(Kind::named("from_a_later_release"), Kind::Unclassified);
    }

    #[test]
    fn every_kind_has_a_tested_alert_with_a_fix_and_a_runbook() {
        let rules = read("deploy/prometheus/alerts.yml");
        let tests = read("deploy/prometheus/alerts.test.yml");
        for kind in Kind::ALL {
            let (alert, label) = (kind.alert(), format!("kind=\"{}\"", kind.name()));
            let rule = rules.split("- alert: ").find(|rule| rule.lines().next() == Some(alert));
            let rule = rule.unwrap_or_else(|| panic!("alerts.yml lacks {alert}"));
            for part in [&label, "fix: ", &format!("runbook: {}\n", kind.runbook())] {
                assert!(rule.contains(part), "{alert} lacks {part}");
            }
            assert!(tests.contains(&label) && tests.contains(alert), "no test of {alert}");
        }
        let used = rules.split("kind=\"").skip(1).filter_map(|rest| rest.split('"').next());
        let listed = Kind::ALL.iter().map(|kind| kind.name());
        assert_eq!(used.collect::<BTreeSet<_>>(), listed.collect());
    }

    #[test]
    fn every_kind_has_a_runbook_section() {
        for kind in Kind::ALL {
            let (page, title) = (kind.runbook_page(), kind.runbook_title());
            assert!(read(page).contains(&format!("\n## {title}\n")), "{page} lacks {title:?}");
        }
    }

    #[test]
    fn the_monitoring_guide_lists_every_kind() {
        let row = |kind: &Kind| {
            let link = kind.runbook().replace("docs/", "../");
            format!(
                "| `{}` | `{}` | [{}]({link}) |\n",
                kind.name(),
                kind.alert(),
                kind.runbook_title()
            )
        };
        let table = format!("|---|---|---|\n{}\n", Kind::ALL.iter().map(row).collect::<String>());
        assert!(
            read("docs/reference/monitoring.md").contains(&table),
            "the table must be:\n{table}"
        );
    }
}

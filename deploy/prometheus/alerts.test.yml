# Tests of alerts.yml. Run them with: promtool test rules deploy/prometheus/alerts.test.yml
# Each check lists all alerts that are firing, so an unexpected alert fails the test too.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: A healthy cluster has no alerts
    interval: 15s
    input_series:
      - {series: 'rowen_raft_applied_index{instance="a"}', values: 0+15x80}
      - {series: 'rowen_problems{instance="a",kind="no_quorum"}', values: 0x80}
      - {series: 'rowen_problems{instance="a",kind="no_leader"}', values: 0x80}
      - {series: 'rowen_problems{instance="a",kind="node_down"}', values: 0x80}
      - {series: 'rowen_ready{instance="a"}', values: 1x80}
      - {series: 'rowen_raft_term{instance="a"}', values: 1x80}
      - {series: 'rowen_raft_members{instance="a"}', values: 1x80}
      - {series: 'rowen_disk_free_bytes{instance="a"}', values: 50x80}
      - {series: 'rowen_disk_size_bytes{instance="a"}', values: 100x80}
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: A lost quorum is reported after a minute, until it returns
    interval: 15s
    input_series:
      - {series: 'rowen_raft_applied_index{instance="a"}', values: 0+15x20 300x11 315+15x20}
      - {series: 'rowen_problems{instance="a",kind="no_quorum"}', values: 0x20 1x11 0x20}
      - {series: 'rowen_problems{instance="a",kind="no_leader"}', values: 0x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RowenStandsStill"}', value: 1}
      - expr: *firing
        eval_time: 9m
        exp_samples: []

  - name: Replicas that answer but elect no leader stand still too
    interval: 15s
    input_series:
      - {series: 'rowen_raft_applied_index{instance="a"}', values: 0+15x20 300x20}
      - {series: 'rowen_problems{instance="a",kind="no_quorum"}', values: 0x40}
      - {series: 'rowen_problems{instance="a",kind="no_leader"}', values: 0x20 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RowenStandsStill"}', value: 1}

  - name: One replica that is cut off is not an outage
    interval: 15s
    input_series:
      - {series: 'rowen_raft_applied_index{instance="a"}', values: 0+15x80}
      - {series: 'rowen_problems{instance="a",kind="no_quorum"}', values: 0x80}
      - {series: 'rowen_problems{instance="a",kind="no_leader"}', values: 0x80}
      - {series: 'rowen_problems{instance="a",kind="replica_down"}', values: 1x80}
      - {series: 'rowen_problems{instance="b",kind="no_quorum"}', values: 1x80}
      - {series: 'rowen_problems{instance="b",kind="no_leader"}', values: 0x80}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RowenReplicaMissing"}', value: 1}

  - name: A replica without rowen_problems still reports an outage
    interval: 15s
    input_series:
      - {series: 'rowen_raft_applied_index{instance="a"}', values: 0+15x20 300x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="RowenStandsStill"}', value: 1}

  - name: A short stall is ignored, and a longer one is reported
    interval: 15s
    input_series:
      - {series: 'rowen_raft_applied_index{instance="a"}', values: 0+15x80}
      - {series: 'rowen_problems{instance="a",kind="replica_disk_stalled"}', values: 0x3 1 0x6 1x8 0x8}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="RowenReplicaDiskStalled"}', value: 1}
      - expr: *firing
        eval_time: 6m
        exp_samples: []

  - name: A problem that two metrics show fires one alert
    interval: 15s
    input_series:
      - {series: 'rowen_raft_applied_index{instance="a"}', values: 0+15x80}
      - {series: 'rowen_nodes{instance="a",state="lost"}', values: 2x80}
      - {series: 'rowen_problems{instance="a",kind="node_down"}', values: 1x80}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="RowenNodesLost"}', value: 1}

  - name: Every kind of problem fires its alert
    interval: 1m
    input_series:
      - {series: 'rowen_raft_applied_index{instance="a"}', values: 0+60x190}
      - {series: 'rowen_problems{instance="a",kind="no_quorum"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="no_leader"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="replica_down"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="replica_not_ready"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="replica_disk_full"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="replica_disk_stalled"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="leader_isolated"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="settings_differ"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="large_snapshot"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="billing_records_missing"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="backup_overdue"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="clock_behind"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="clock_ahead"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="certificate_expiring"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="certificate_expired"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="hook_failing"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="hook_slow"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="restore_unfinished"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="old_replicas"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="newer_incarnation"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="node_down"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="node_without_agent"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="jobs_await_nodes"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="witnesses_blocked"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="node_disk_full"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="node_disk_stalled"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="node_needs_operator"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="breaker_tripped"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="check_failing"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="node_suspect"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="node_cordoned"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="node_on_probation"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="faulty_parts"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="gpus_throttled"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="port_faulty"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="ports_unmatched"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="filler_not_ready"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="lease_lacks_gpus"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="deprovisioning_overdue"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="keys_suspended"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="market_closed"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="refund_unrecorded"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="sales_unlimited"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="root_buyers"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="account_unusable"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="root_jobs"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="partition_wrong"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="ports_unknown"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="power_misdeclared"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="guarantees_exceed_cluster"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="power_limit_exceeded"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="site_unreachable"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="site_down"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="redundancy_lost"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="model_unavailable"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="nvlink_domains_differ"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="replica_slow"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="replica_clock_behind"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="membership_pending"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="certificate_untrusted"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="task_unkillable"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="planner_failed"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="planner_skips_work"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="wait_overdue"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="no_gateway"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="no_pod_scheduler"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="instance_failed"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="batch_store_unusable"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="gateway_unlinked"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="guest_jobs_failing"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="ca_replacement_unfinished"}', values: 1x190}
      - {series: 'rowen_problems{instance="a",kind="unclassified"}', values: 1x190}
    promql_expr_test:
      - expr: *firing
        eval_time: 3h5m
        exp_samples:
          - {labels: '{alertname="RowenBackupOld"}', value: 1}
          - {labels: '{alertname="RowenBillingRecordsMissing"}', value: 1}
          - {labels: '{alertname="RowenCertificateExpired"}', value: 1}
          - {labels: '{alertname="RowenCertificateExpires"}', value: 1}
          - {labels: '{alertname="RowenCheckFails"}', value: 1}
          - {labels: '{alertname="RowenClockAhead"}', value: 1}
          - {labels: '{alertname="RowenClockBehind"}', value: 1}
          - {labels: '{alertname="RowenDiskNearlyFull"}', value: 1}
          - {labels: '{alertname="RowenFaultyParts"}', value: 1}
          - {labels: '{alertname="RowenFillerServesNothing"}', value: 1}
          - {labels: '{alertname="RowenGpusThrottled"}', value: 1}
          - {labels: '{alertname="RowenHealthBreakerTripped"}', value: 1}
          - {labels: '{alertname="RowenHookBacklog"}', value: 1}
          - {labels: '{alertname="RowenHookFails"}', value: 1}
          - {labels: '{alertname="RowenJobsAwaitNodes"}', value: 1}
          - {labels: '{alertname="RowenKeysSuspended"}', value: 1}
          - {labels: '{alertname="RowenLeaderIsolated"}', value: 1}
          - {labels: '{alertname="RowenCaReplacementUnfinished"}', value: 1}
          - {labels: '{alertname="RowenReplicaSlow"}', value: 1}
          - {labels: '{alertname="RowenReplicaClockBehind"}', value: 1}
          - {labels: '{alertname="RowenMembershipPending"}', value: 1}
          - {labels: '{alertname="RowenCertificateUntrusted"}', value: 1}
          - {labels: '{alertname="RowenTaskUnkillable"}', value: 1}
          - {labels: '{alertname="RowenPlannerFailed"}', value: 1}
          - {labels: '{alertname="RowenPlannerSkipsWork"}', value: 1}
          - {labels: '{alertname="RowenWaitOverdue"}', value: 1}
          - {labels: '{alertname="RowenGatewayMissing"}', value: 1}
          - {labels: '{alertname="RowenPodSchedulerMissing"}', value: 1}
          - {labels: '{alertname="RowenInstanceFailed"}', value: 1}
          - {labels: '{alertname="RowenBatchStoreUnusable"}', value: 1}
          - {labels: '{alertname="RowenGatewayUnlinked"}', value: 1}
          - {labels: '{alertname="RowenGuestJobsFail"}', value: 1}
          - {labels: '{alertname="RowenLeaseBreached"}', value: 1}
          - {labels: '{alertname="RowenMarketClosed"}', value: 1}
          - {labels: '{alertname="RowenNewerIncarnation"}', value: 1}
          - {labels: '{alertname="RowenNodeDiskNearlyFull"}', value: 1}
          - {labels: '{alertname="RowenNodeDiskStalled"}', value: 1}
          - {labels: '{alertname="RowenNodeNeedsOperator"}', value: 1}
          - {labels: '{alertname="RowenNodeSuspect"}', value: 1}
          - {labels: '{alertname="RowenNodesCordoned"}', value: 1}
          - {labels: '{alertname="RowenNodesLost"}', value: 1}
          - {labels: '{alertname="RowenNodesNotHandedBack"}', value: 1}
          - {labels: '{alertname="RowenNodesOnProbation"}', value: 1}
          - {labels: '{alertname="RowenNodesWithoutAgent"}', value: 1}
          - {labels: '{alertname="RowenNvlinkDomainsDiffer"}', value: 1}
          - {labels: '{alertname="RowenOldReplicas"}', value: 1}
          - {labels: '{alertname="RowenPortFaulty"}', value: 1}
          - {labels: '{alertname="RowenPartitionWrong"}', value: 1}
          - {labels: '{alertname="RowenPortsUnknown"}', value: 1}
          - {labels: '{alertname="RowenPortsUnmatched"}', value: 1}
          - {labels: '{alertname="RowenPowerMisdeclared"}', value: 1}
          - {labels: '{alertname="RowenGuaranteesExceedCluster"}', value: 1}
          - {labels: '{alertname="RowenPowerLimitExceeded"}', value: 1}
          - {labels: '{alertname="RowenSiteUnreachable"}', value: 1}
          - {labels: '{alertname="RowenRedundancyLost"}', value: 1}
          - {labels: '{alertname="RowenModelUnavailable"}', value: 1}
          - {labels: '{alertname="RowenReplicaDiskStalled"}', value: 1}
          - {labels: '{alertname="RowenReplicaMissing"}', value: 1}
          - {labels: '{alertname="RowenReplicaNotReady"}', value: 1}
          - {labels: '{alertname="RowenRestoreUnfinished"}', value: 1}
          - {labels: '{alertname="RowenRefundUnrecorded"}', value: 1}
          - {labels: '{alertname="RowenRootBuyers"}', value: 1}
          - {labels: '{alertname="RowenAccountUnusable"}', value: 1}
          - {labels: '{alertname="RowenRootJobs"}', value: 1}
          - {labels: '{alertname="RowenSalesUnlimited"}', value: 1}
          - {labels: '{alertname="RowenSettingsDiffer"}', value: 1}
          - {labels: '{alertname="RowenSnapshotLarge"}', value: 1}
          - {labels: '{alertname="RowenStandsStill"}', value: 1}
          - {labels: '{alertname="RowenUnclassifiedProblem"}', value: 1}
          - {labels: '{alertname="RowenWitnessesBlocked"}', value: 1}

# Alerts for Rowen. Every replica reports the whole cluster, so the rules take the `max` over the replicas.
# Every kind of problem in `rowen status` has an alert. An alert that has a more specific metric uses it first, and
# falls back to `rowen_problems` after `or on ()`. Each `runbook` is a path in Rowen's source tree.
# Test this file with: promtool test rules deploy/prometheus/alerts.test.yml
groups:
  - name: rowen
    rules:
      - alert: RowenStandsStill
        # One replica that is cut off also reports an outage, so all must agree. A leader commits an entry every second.
        expr: >-
          min(rowen_problems{kind="no_quorum"} + ignoring (kind) rowen_problems{kind="no_leader"}) > 0
          or (max(changes(rowen_raft_applied_index[5m])) == 0 and count(rowen_raft_applied_index) > 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The cluster has no quorum or no leader, so no job can start. Running tasks continue as long as their nodes
            reach their witnesses.
          fix: Start the replicas that are down; `rowen cluster status --read stale` lists all replicas.
          runbook: docs/guides/emergencies.md#the-cluster-has-no-leader
      - alert: RowenNoMetrics
        expr: absent(rowen_raft_applied_index)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape any replica. Its token has expired or was removed, or all replicas are unreachable.
          fix: "If `rowen status` works, check the target errors in Prometheus. Create a new token with `rowen token create`."
      - alert: RowenReplicaMissing
        expr: >-
          count(rowen_raft_term) < max(rowen_raft_members)
          or on () max(rowen_problems{kind="replica_down"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica is down, or Prometheus cannot reach it. One more failure may stop the cluster.
          fix: "Find the replica with `rowen cluster status`, and restart it."
          runbook: docs/guides/emergencies.md#a-replica-is-gone
      - alert: RowenRedundancyLost
        expr: max(rowen_problems{kind="redundancy_lost"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster had three replicas, and now has fewer. One more failure stops it.
          fix: Join replicas until `rowen cluster status` shows three.
          runbook: docs/guides/emergencies.md#a-replica-is-gone
      - alert: RowenReplicaNotReady
        expr: >-
          rowen_ready == 0
          or on () max(rowen_problems{kind="replica_not_ready"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ or $labels.instance `A replica` }} is not accepting requests."
          fix: "Check `/readyz` on that replica for the reason."
          runbook: docs/guides/emergencies.md#a-replica-is-gone
      - alert: RowenReplicaBehind
        expr: scalar(max(rowen_raft_applied_index)) - rowen_raft_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind."
          fix: Check the replica's disk and network.
      - alert: RowenNodesLost
        expr: >-
          max by (state) (rowen_nodes{state=~"lost|silent"}) > 0
          or on () max(rowen_problems{kind="node_down"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ if $labels.state }}{{ $value }} nodes are {{ $labels.state }}{{ else }}Nodes are down{{ end }}."
          fix: "Find the nodes with `rowen node list`. Check their power, network and agent."
          runbook: docs/guides/emergencies.md#a-node-is-dead
      - alert: RowenClockBehind
        expr: >-
          max(rowen_clock_behind_seconds) > 60
          or on () max(rowen_problems{kind="clock_behind"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cluster clock is more than a minute behind. Reservations start late.
          fix: >-
            Check the system clocks of the replicas, because one that is ahead also causes this alert. If they are right,
            run `rowen cluster set-clock`. The difference counts against the time limits of running jobs.
          runbook: docs/guides/emergencies.md#the-clock-is-behind
      - alert: RowenCertificateExpires
        # Renewal is due 30 days before expiry, or in the last third of a shorter certificate's lifetime.
        # It starts within an hour of that time.
        expr: >-
          min by (role) (rowen_certificate_expires_timestamp_seconds) - time() < 30 * 86400
          unless max by (role) (rowen_certificates_ending) == 0
          or on () max(rowen_problems{kind="certificate_expiring"}) > 0
        for: 3h
        labels: {severity: warning}
        annotations:
          summary: >-
            A certificate {{ with $labels.role }}with the role {{ . }} expires in {{ $value | humanizeDuration }}{{ else }}expires
            soon{{ end }}. After that, the cluster rejects it.
          fix: "Find the certificate with `rowen status`. Replace its file, or set `renew_certificate`."
          runbook: docs/guides/emergencies.md#a-certificate-expires
      - alert: RowenBackupOld
        expr: >-
          time() - max(rowen_backup_timestamp_seconds) > 86400
          or on () max(rowen_problems{kind="backup_overdue"}) > 0
        labels: {severity: warning}
        annotations:
          summary: At least one replica cannot write its hourly backup, or has not written one for three hours.
          fix: Check the replicas' logs for the cause. `backups` in `serve.toml` sets the backup directory.
          runbook: docs/guides/emergencies.md#backups-are-failing
      - alert: RowenDiskNearlyFull
        expr: >-
          rowen_disk_free_bytes < clamp_max(rowen_disk_size_bytes / 10, 10 * 2^30)
          or on () max(rowen_problems{kind="replica_disk_full"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ with $labels.instance }}{{ . }} has only {{ $value | humanize1024 }}B of{{ else }}A replica has little{{ end }}
            disk space left. A replica stops when its disk is full.
          fix: Free some space on the file system of the data directory, or enlarge it.
          runbook: docs/guides/emergencies.md#a-disk-is-full
      - alert: RowenHookFails
        expr: >-
          sum by (hook) (increase(rowen_hook_failures_total[15m])) > 2
          or on () max(min_over_time(rowen_problems{kind="hook_failing"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The {{ or $labels.hook `event` }} hook is failing. An event is dropped after three failures."
          fix: "Run `rowen status` for the error. The leader's log names the affected events."
          runbook: docs/guides/emergencies.md#a-hook-is-failing
      - alert: RowenHookBacklog
        expr: >-
          min by (hook) (rowen_hook_backlog_events) >= 100
          or on () max(rowen_problems{kind="hook_slow"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The {{ or $labels.hook `event` }} hook is too slow, so events are waiting."
          fix: The hook handles one event at a time. Make it faster, for example by passing the events to a queue.
          runbook: docs/guides/emergencies.md#a-hook-is-failing
      - alert: RowenLaunchesFail
        expr: max(increase(rowen_failed_launches_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: Agents are repeatedly failing to launch tasks.
          fix: "Find the nodes with `rowen status`. `rowen job show ID` shows the error."
      - alert: RowenManyJobsFail # adjust the threshold to your workload
        expr: max(increase(rowen_failed_jobs_total[15m])) > 50
        labels: {severity: info}
        annotations:
          summary: More than 50 jobs have failed in 15 minutes.
          fix: "Run `rowen job history`, and look for a common node, user or reason."
      - alert: RowenJobHung
        expr: max(increase(rowen_job_hangs_total[1h])) > 0
        labels: {severity: info}
        annotations:
          summary: A job has missed its progress deadline.
          fix: "Run `rowen status` to check for faulty nodes and links. The job's logs contain its diagnostic output."
      - alert: RowenHealthBreakerTripped
        expr: >-
          max(rowen_health_breaker_tripped) > 0
          or on () max(rowen_problems{kind="breaker_tripped"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Too many nodes have failed their health checks, so failed nodes are no longer drained.
          fix: "Find the cause with `rowen health status`, fix it, and run `rowen health reset`."
          runbook: docs/guides/emergencies.md#the-circuit-breaker-has-tripped
      - alert: RowenNodeSuspect
        expr: >-
          max(rowen_nodes_suspect) > 0
          or on () max(rowen_problems{kind="node_suspect"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Jobs of several users failed on a node and then ran elsewhere.
          fix: Find the node with `rowen status`. When it is fixed, run `rowen node undrain NODE`.
          runbook: docs/guides/emergencies.md#a-node-is-degraded
      - alert: RowenFillerServesNothing
        # A filler without a minimum may have no GPUs, so it alerts only while its instances are running or failing.
        expr: >
          max by (filler) (rowen_filler_ready_instances) == 0 and (
            max by (filler) (rowen_filler_min_instances + rowen_filler_unready_instances) > 0
            or max by (filler) (increase(rowen_filler_restarts_total[10m])) > 0)
          or on () max(rowen_problems{kind="filler_not_ready"}) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "No instance of {{ with $labels.filler }}filler {{ . }}{{ else }}a filler{{ end }} is ready."
          fix: "Run `rowen filler show {{ or $labels.filler `NAME` }}` for the reason. `rowen filler rollback` restores the last working revision."
          runbook: docs/guides/emergencies.md#a-filler-has-no-ready-instance
      - alert: RowenModelUnavailable
        expr: max(rowen_problems{kind="model_unavailable"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A hosted model has no instance on a reachable node, so its requests fail.
          fix: Find the model with `rowen status`. `rowen filler show` explains why no instance can start.
          runbook: docs/guides/emergencies.md#a-filler-has-no-ready-instance
      - alert: RowenReservationBreached
        expr: max by (reservation) (increase(rowen_reservation_breaches_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Reservation {{ $labels.reservation }} did not receive all of its reserved capacity."
          fix: "Run `rowen calendar` to see the missing capacity."
      - alert: RowenLeaseBreached
        expr: >-
          max(sum without (kind) (rowen_lease_breach_gpus)) > 0
          or on () max(rowen_problems{kind="lease_lacks_gpus"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Leased GPUs are unavailable. Buyers are credited for the downtime.
          fix: "Find the affected leases with `rowen lease list`, and their nodes with `rowen lease show ID`."
          runbook: docs/guides/sales-emergencies.md#a-lease-lacks-gpus
      - alert: RowenHandOverFails
        expr: sum(increase(rowen_lease_command_failures_total[10m])) > 2
        labels: {severity: warning}
        annotations:
          summary: Provisioning or deprovisioning hooks for leased nodes are failing repeatedly.
          fix: "Check the leader's log for the lease ID and the hook's standard error. `rowen lease show ID` shows the last failure."
      - alert: RowenNodesNotHandedBack
        expr: >-
          max(rowen_nodes_late) > 0
          or on () max(rowen_problems{kind="deprovisioning_overdue"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Nodes are out of service because their deprovisioning has not finished.
          fix: "Find their leases with `rowen node list`, and fix the `hand_back` hook. If no hook is configured, mark a dead node with `rowen node forget`."
          runbook: docs/guides/emergencies.md#a-hook-is-failing
      - alert: RowenJobsWaitBesideIdleGpus
        expr: max(rowen_longest_pending_seconds) > 3600 and max(sum without (gpu_model, class) (rowen_gpus{class="idle"}) - sum without (kind) (rowen_leased_gpus)) > 64
        for: 30m
        labels: {severity: info}
        annotations:
          summary: A job has been pending for an hour while GPUs are idle.
          fix: "Find the job with `rowen job list`, and run `rowen job why ID` for the reason."
      - alert: RowenPlannerFailed
        expr: max(rowen_problems{kind="planner_failed"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: The scheduler panics in every cycle, so no job or filler instance can start.
          fix: This is a bug in Rowen. Undo the last change of settings, and report the leader's log lines that contain "panicked".
          runbook: docs/guides/emergencies.md#the-scheduler-has-failed
      - alert: RowenPlannerSkipsWork
        expr: max(rowen_problems{kind="planner_skips_work"}) > 0
        labels: {severity: warning}
        annotations:
          summary: The scheduler skips a job or filler, because planning it panics. Other work is scheduled as usual.
          fix: This is a bug in Rowen. Find the job or filler with `rowen status`, and report the leader's log lines that contain "panicked".
          runbook: docs/guides/emergencies.md#the-scheduler-has-failed
      - alert: RowenPlannerDisagrees
        expr: max(increase(rowen_planner_disagreements_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Scheduling decisions were rejected although the state had not changed. Jobs may wait longer than necessary.
          fix: This is a bug in Rowen. Report it with the leader's log lines that contain "planner and apply disagree".
      - alert: RowenReplicaDiskStalled
        expr: max(rowen_problems{kind="replica_disk_stalled"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: A write to a replica's log has been blocked for seconds. That replica cannot accept changes.
          fix: Find the replica with `rowen status`, and check the device and the file system of its data directory.
          runbook: docs/guides/emergencies.md#a-disk-has-stalled
      - alert: RowenLeaderIsolated
        expr: max(rowen_problems{kind="leader_isolated"}) > 0
        labels: {severity: warning}
        annotations:
          summary: Agents cannot reach the leader, or a former leader, although they reach another replica.
          fix: Find the replica with `rowen status`, and check the firewall and the routes between it and the nodes.
          runbook: docs/guides/emergencies.md#the-leader-cannot-reach-the-nodes
      - alert: RowenReplicaSlow
        expr: max(rowen_problems{kind="replica_slow"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica's disk or network is too slow for the election timeout.
          fix: Compare the replicas with `rowen cluster status`, and repair or replace the slow one.
          runbook: docs/guides/emergencies.md#a-replica-is-sick
      - alert: RowenReplicaClockBehind
        expr: max(rowen_problems{kind="replica_clock_behind"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica's system clock is more than a minute behind the others.
          fix: Find the replica with `rowen status`, and repair NTP on its machine.
          runbook: docs/guides/emergencies.md#a-replica-is-sick
      - alert: RowenMembershipPending
        expr: max(rowen_problems{kind="membership_pending"}) > 0
        labels: {severity: warning}
        annotations:
          summary: A replica has not finished joining or leaving the cluster.
          fix: Find the replica with `rowen cluster status`, and start or remove it.
          runbook: docs/guides/emergencies.md#a-wait-is-overdue
      - alert: RowenCertificateUntrusted
        expr: max(rowen_problems{kind="certificate_untrusted"}) > 0
        labels: {severity: critical}
        annotations:
          summary: A node or a replica has a certificate from a CA that the cluster no longer trusts.
          fix: Find the machine with `rowen status`, and give it a new certificate.
          runbook: docs/guides/emergencies.md#a-node-has-the-old-ca
      - alert: RowenCaReplacementUnfinished
        expr: max(rowen_problems{kind="ca_replacement_unfinished"}) > 0
        for: 3h
        labels: {severity: warning}
        annotations:
          summary: A replica still trusts an old CA.
          fix: Run `rowen cluster replace-ca status` on the replica's machine, and follow its advice.
          runbook: docs/guides/emergencies.md#a-node-has-the-old-ca
      - alert: RowenTaskUnkillable
        expr: max(rowen_problems{kind="task_unkillable"}) > 0
        labels: {severity: warning}
        annotations:
          summary: A task has survived SIGKILL, so its node is out of service.
          fix: Find the node with `rowen status`, and repair its hung file system or reboot it.
          runbook: docs/guides/emergencies.md#a-task-cannot-be-killed
      - alert: RowenWaitOverdue
        expr: max(rowen_problems{kind="wait_overdue"}) > 0
        labels: {severity: warning}
        annotations:
          summary: A job, a node or a lease has waited longer than its deadline.
          fix: Run `rowen status`, which names the cause.
          runbook: docs/guides/emergencies.md#a-wait-is-overdue
      - alert: RowenPodSchedulerMissing
        expr: max(rowen_problems{kind="no_pod_scheduler"}) > 0
        labels: {severity: critical}
        annotations:
          summary: No copy of rowen-kube is working, so no pod starts, and finished pods keep their GPUs.
          fix: Start `rowen-kube`, or read its log.
          runbook: docs/guides/emergencies.md#pods-are-not-scheduled
      - alert: RowenGatewayMissing
        expr: max(rowen_problems{kind="no_gateway"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Models are for sale or batches are waiting, but no gateway serves them.
          fix: Start `rowen gateway`, or read its log.
          runbook: docs/guides/emergencies.md#a-wait-is-overdue
      - alert: RowenBatchStoreUnusable
        expr: max(rowen_problems{kind="batch_store_unusable"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A gateway's batch store is missing, full, or not the cluster's.
          fix: Run `rowen status` for the gateway and the cause.
          runbook: docs/guides/emergencies.md#a-wait-is-overdue
      - alert: RowenGatewayUnlinked
        expr: max(rowen_problems{kind="gateway_unlinked"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A gateway has no valid site, or no encrypted link to a site that has instances.
          fix: Run `rowen status` for the gateway and the cause.
          runbook: docs/guides/emergencies.md#a-wait-is-overdue
      - alert: RowenGuestJobsFail
        expr: max(rowen_problems{kind="guest_jobs_failing"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The Slurm jobs of `rowen guest` cannot start, or keep failing.
          fix: Run `rowen guest status` for the cause and the job's log.
          runbook: docs/guides/emergencies.md#a-wait-is-overdue
      - alert: RowenInstanceFailed
        expr: max(rowen_problems{kind="instance_failed"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: An instance has failed a gateway's test or the trial of a revision.
          fix: Run `rowen status` for its node, and drain the node if this recurs.
          runbook: docs/guides/emergencies.md#a-filler-has-no-ready-instance
      - alert: RowenSettingsDiffer
        expr: max(rowen_problems{kind="settings_differ"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The replicas have different settings, so the cluster's behavior depends on which one leads.
          fix: >-
            Find the setting with `rowen status`. Set the same value in every `serve.toml`, and restart the replicas.
          runbook: docs/guides/emergencies.md#settings-differ
      - alert: RowenSnapshotLarge
        expr: max(rowen_problems{kind="large_snapshot"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A snapshot has 1 GiB or more. Restarts are slow, and new replicas may fail to catch up.
          fix: Finish any upgrade, or shorten the retention of billing records with `rowen market set --keep`.
          runbook: docs/guides/emergencies.md#the-state-is-too-large
      - alert: RowenBillingRecordsMissing
        expr: max(rowen_problems{kind="billing_records_missing"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A replica lacks billing records, and has not been able to fetch them from the others.
          fix: Find the replica with `rowen status`. Do not remove another replica until the records are restored.
          runbook: docs/guides/sales-emergencies.md#billing-records-are-missing
      - alert: RowenClockAhead
        expr: max(rowen_problems{kind="clock_ahead"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The cluster clock or a replica's system clock is more than a minute ahead.
          fix: >-
            Find the clock with `rowen status`, and correct the replicas' system clocks. Do not run `rowen cluster
            set-clock`.
          runbook: docs/guides/emergencies.md#the-clock-is-ahead
      - alert: RowenCertificateExpired
        expr: max(rowen_problems{kind="certificate_expired"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A certificate has expired, so the cluster rejects its owner.
          fix: >-
            Find the certificate with `rowen status`, and replace it. A node needs a token from `rowen join-token
            create`.
          runbook: docs/guides/emergencies.md#a-certificate-expires
      - alert: RowenRestoreUnfinished
        expr: max(rowen_problems{kind="restore_unfinished"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cluster was restored from a backup, and some work is still waiting.
          fix: Run `rowen status` for the remaining steps.
          runbook: docs/guides/emergencies.md#finish-a-restore
      - alert: RowenOldReplicas
        expr: max(rowen_problems{kind="old_replicas"}) > 0
        labels: {severity: critical}
        annotations:
          summary: Replicas from before a restore are running. Clients that reach them may submit jobs that will be lost.
          fix: Find the replicas with `rowen status`, and stop them.
          runbook: docs/guides/emergencies.md#old-replicas-return
      - alert: RowenNewerIncarnation
        expr: max(rowen_problems{kind="newer_incarnation"}) > 0
        labels: {severity: critical}
        annotations:
          summary: An agent has seen a cluster that was restored later than this one. Two clusters may be running.
          fix: Find the node with `rowen status`, and decide which cluster to keep before you change either one.
          runbook: docs/guides/emergencies.md#old-replicas-return
      - alert: RowenNodesWithoutAgent
        expr: max(rowen_problems{kind="node_without_agent"}) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: Nodes are in the fabric, but their agents have not connected.
          fix: Find the nodes with `rowen status`. Start their agents, or remove them from the fabric.
          runbook: docs/guides/emergencies.md#a-node-is-dead
      - alert: RowenJobsAwaitNodes
        expr: max(rowen_problems{kind="jobs_await_nodes"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Jobs cannot restart, because their tasks may still be running on unreachable nodes.
          fix: >-
            Find the nodes with `rowen status`. Restore the connection, or power off the machines and run `rowen node
            forget NODES --i-checked`.
          runbook: docs/guides/emergencies.md#jobs-wait-for-unreachable-nodes
      - alert: RowenSiteUnreachable
        expr: >-
          max(rowen_problems{kind="site_unreachable"}) > 0
          or max(rowen_problems{kind="site_down"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node of a site is reachable. The site is cut off or dead.
          fix: Restore the link. Forget its nodes only after a check that does not use that link.
          runbook: docs/guides/emergencies.md#a-site-is-unreachable
      - alert: RowenPowerLimitExceeded
        expr: max(rowen_problems{kind="power_limit_exceeded"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The planned draw of a site or a power domain is above its limit.
          fix: See `rowen power`. Rowen never sheds training, firm leases or reserved throughput.
          runbook: docs/guides/emergencies.md#a-power-limit-is-exceeded
      - alert: RowenPowerMisdeclared
        expr: max(rowen_problems{kind="power_misdeclared"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The declared watts under a power limit are missing or too low.
          fix: Compare them with `rowen power`, and correct them with `rowen power declare`.
          runbook: docs/guides/emergencies.md#a-power-limit-is-exceeded
      - alert: RowenGuaranteesExceedCluster
        expr: max(rowen_problems{kind="guarantees_exceed_cluster"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The guarantees of the queues add up to more GPUs than the cluster has.
          fix: Compare them with `rowen queue list`, and lower them with `rowen queue set --guarantee`.
          runbook: docs/guides/users-and-teams.md#guarantees-exceed-the-cluster
      - alert: RowenWitnessesBlocked
        expr: max(rowen_problems{kind="witnesses_blocked"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Nodes cannot reach their witnesses, so a control plane outage would stop their tasks.
          fix: Find the nodes with `rowen status`, and allow UDP between the agents on their `--witness-port`.
          runbook: docs/guides/emergencies.md#witnesses-are-blocked
      - alert: RowenNodeDiskNearlyFull
        expr: max(rowen_problems{kind="node_disk_full"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The disk of an agent is nearly full. Launches on that node fail when it is full.
          fix: Find the node with `rowen status`, and free some space on the file system of the agent's `--dir`.
          runbook: docs/guides/emergencies.md#a-disk-is-full
      - alert: RowenNodeDiskStalled
        expr: max(rowen_problems{kind="node_disk_stalled"}) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: Writes to the disk of an agent are blocked. Running tasks continue, but new tasks cannot start there.
          fix: Find the node with `rowen status`, and check the device and the file system of the agent's `--dir`.
          runbook: docs/guides/emergencies.md#a-disk-has-stalled
      - alert: RowenNodeNeedsOperator
        expr: max(rowen_problems{kind="node_needs_operator"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A node is out of service until an operator repairs it.
          fix: >-
            Find the node with `rowen health status`. Repair it, and run `rowen node test NODE` to return it to service.
          runbook: docs/guides/emergencies.md#a-node-needs-an-operator
      - alert: RowenCheckFails
        expr: max(rowen_problems{kind="check_failing"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A health check keeps failing on some nodes.
          fix: Run `rowen health status` for the check, the nodes and the output.
          runbook: docs/guides/emergencies.md#a-node-is-degraded
      - alert: RowenNodesCordoned
        expr: max(rowen_problems{kind="node_cordoned"}) > 0
        for: 3h
        labels: {severity: info}
        annotations:
          summary: Nodes have been cordoned or drained for three hours.
          fix: Run `rowen node list` for the reasons, and `rowen node undrain NODE` when the work is done.
          runbook: docs/guides/emergencies.md#a-node-is-degraded
      - alert: RowenNodesOnProbation
        expr: max(rowen_problems{kind="node_on_probation"}) > 0
        for: 3h
        labels: {severity: info}
        annotations:
          summary: Nodes are on probation, so large jobs avoid them.
          fix: Find the nodes with `rowen health status`. If a large job needs them, run `rowen node trust NODE`.
          runbook: docs/guides/emergencies.md#a-node-is-degraded
      - alert: RowenFaultyParts
        expr: max(rowen_problems{kind="faulty_parts"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: GPUs or links are out of service.
          fix: Run `rowen fabric health list` for the parts and the remaining capacity.
          runbook: docs/guides/emergencies.md#a-node-is-degraded
      - alert: RowenGpusThrottled
        expr: max(rowen_problems{kind="gpus_throttled"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: GPUs are throttled, which slows down every worker of their jobs.
          fix: Find the nodes with `rowen status`, and check their cooling and power supply.
          runbook: docs/guides/emergencies.md#a-node-is-degraded
      - alert: RowenPortFaulty
        expr: max(rowen_problems{kind="port_faulty"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: An InfiniBand or RoCE port is faulty, and the scheduler does not avoid it.
          fix: Find the port with `rowen status`. Check its cable, and drain the node if jobs need the port.
          runbook: docs/guides/emergencies.md#a-node-is-degraded
      - alert: RowenPortsUnmatched
        expr: max(rowen_problems{kind="ports_unmatched"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The ports of a node do not match its leaf switches, so the scheduler cannot avoid faulty rails.
          fix: Find the nodes with `rowen status`, and list one port per leaf switch with `rowen agent --ib-ports`.
          runbook: docs/guides/emergencies.md#a-node-is-degraded
      - alert: RowenKeysSuspended
        expr: max(rowen_problems{kind="keys_suspended"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A restore has suspended API keys, so gateways reject their requests.
          fix: Review the keys with `rowen key list`, and run `rowen key confirm`.
          runbook: docs/guides/emergencies.md#finish-a-restore
      - alert: RowenNvlinkDomainsDiffer
        expr: max(rowen_problems{kind="nvlink_domains_differ"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The fabric's NVLink domains differ from those that the GPUs report, so jobs may be placed badly.
          fix: Find the nodes with `rowen status`, and correct their `nvlink_domain` with `rowen fabric set`.
          runbook: docs/guides/emergencies.md#a-node-is-degraded
      - alert: RowenMarketClosed
        expr: max(rowen_problems{kind="market_closed"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The market is closed, so buyers cannot lease nodes.
          fix: After a restore, record the payments and charges made since the backup. Then run `rowen market open`.
          runbook: docs/guides/emergencies.md#finish-a-restore
      - alert: RowenRefundUnrecorded
        expr: max(rowen_problems{kind="refund_unrecorded"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A refund or dispute is not recorded, because the payments token may not undo an operator's payment.
          fix: Check it with your payment processor, and run the command that `rowen status` prints.
          runbook: docs/guides/sales-emergencies.md#sales-are-unsafe
      - alert: RowenSalesUnlimited
        expr: max(rowen_problems{kind="sales_unlimited"}) > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: Sales have no limits on term, start or amount, and ignore the demand forecast.
          fix: Run `rowen market set --recommended`.
          runbook: docs/guides/sales-emergencies.md#sales-are-unsafe
      - alert: RowenRootBuyers
        expr: max(rowen_problems{kind="root_buyers"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Buyers are root on some nodes, or those nodes refuse buyers for that reason.
          fix: Find the nodes with `rowen status`, and restart their agents as root without `--task-user root`.
          runbook: docs/guides/sales-emergencies.md#sales-are-unsafe
      - alert: RowenAccountUnusable
        expr: max(rowen_problems{kind="account_unusable"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Jobs cannot start, because a Unix account is missing or belongs to another tenant.
          fix: Find the account and the nodes with `rowen status`, and create the account or change its tenant.
          runbook: docs/guides/isolation.md#unix-users-of-tasks
      - alert: RowenRootJobs
        expr: max(rowen_problems{kind="root_jobs"}) > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: Jobs from before the upgrade still run as root.
          fix: Find the jobs with `rowen status`, and let them finish or submit them again.
          runbook: docs/guides/isolation.md#unix-users-of-tasks
      - alert: RowenPartitionWrong
        expr: max(rowen_problems{kind="partition_wrong"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: An agent reports an InfiniBand partition table that may let tenants reach each other.
          fix: Find the nodes with `rowen status`, and read their tables with `smpquery pkeys` on the subnet manager's host.
          runbook: docs/guides/sales-emergencies.md#sales-are-unsafe
      - alert: RowenPortsUnknown
        expr: max(rowen_problems{kind="ports_unknown"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Some nodes cannot be leased, because not all of their ports have a recorded InfiniBand GUID.
          fix: Find the nodes with `rowen status`. If you replaced an adapter, cordon its node until the problem disappears.
          runbook: docs/guides/sales-emergencies.md#sales-are-unsafe
      - alert: RowenUnclassifiedProblem
        expr: max(rowen_problems{kind="unclassified"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A replica of another release reports a problem.
          fix: Read the problem in `rowen status`, and finish the upgrade.
          runbook: docs/guides/emergencies.md#settings-differ

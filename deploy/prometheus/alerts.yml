# Alerts for Rowen. Every replica reports the whole cluster, so the rules take the `max` over the replicas.
# Check this file with: promtool check rules deploy/prometheus/alerts.yml
groups:
  - name: rowen
    rules:
      - alert: RowenStandsStill # a leader with a majority commits a log entry every second
        expr: max(changes(rowen_raft_applied_index[5m])) == 0 and count(rowen_raft_applied_index) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has lost quorum. Scheduling has stopped, and tasks stop when their node leases expire.
          fix: Start the replicas that are down; `rowen cluster status --read stale` lists all replicas.
      - alert: RowenNoMetrics
        expr: absent(rowen_raft_applied_index)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape any replica. Its token has expired or was removed, or all replicas are unreachable.
          fix: "If `rowen status` works, check the target errors in Prometheus. Create a new token with `rowen token create`."
      - alert: RowenReplicaMissing
        expr: count(rowen_raft_term) < max(rowen_raft_members)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica is down, or Prometheus cannot reach it. One more failure may stop the cluster.
          fix: "Find the replica with `rowen cluster status`, and restart it."
      - alert: RowenReplicaNotReady
        expr: rowen_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not accepting requests."
          fix: "Check `/readyz` on that replica for the reason."
      - alert: RowenReplicaBehind
        expr: scalar(max(rowen_raft_applied_index)) - rowen_raft_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind."
          fix: Check the replica's disk and network.
      - alert: RowenNodesLost
        expr: max by (state) (rowen_nodes{state=~"lost|silent"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes are {{ $labels.state }}."
          fix: "Find the nodes with `rowen node list`. Check their power, network and agent."
      - alert: RowenClockBehind
        expr: max(rowen_clock_behind_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The cluster clock is {{ $value | humanizeDuration }} behind. Reservations start late.
          fix: >-
            Check the system clocks of the replicas, because one that is ahead also causes this alert. If they are right,
            run `rowen cluster set-clock`. The difference counts against the time limits of running jobs.
      - alert: RowenCertificateExpires
        # Renewal is due 30 days before expiry, or in the last third of a shorter certificate's lifetime.
        # It starts within an hour of that time.
        expr: >-
          min by (role) (rowen_certificate_expires_timestamp_seconds) - time() < 30 * 86400
          unless max by (role) (rowen_certificates_ending) == 0
        for: 3h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of a {{ $labels.role }} expires in {{ $value | humanizeDuration }}. After that, the cluster rejects it."
          fix: "Find the certificate with `rowen status`. Replace its file, or set `renew_certificate`."
      - alert: RowenBackupOld
        expr: time() - max(rowen_backup_timestamp_seconds) > 86400
        labels: {severity: warning}
        annotations:
          summary: No replica has written a backup for {{ $value | humanizeDuration }}.
          fix: Check the replicas' logs for the cause. `backups` in `serve.toml` sets the backup directory.
      - alert: RowenDiskNearlyFull
        expr: rowen_disk_free_bytes < clamp_max(rowen_disk_size_bytes / 10, 10 * 2^30)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B of disk space left. A replica stops when its disk is full."
          fix: Free some space on the file system of the data directory, or enlarge it.
      - alert: RowenHookFails
        expr: sum by (hook) (increase(rowen_hook_failures_total[15m])) > 2
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.hook }} hook is failing. An event is dropped after three failures."
          fix: "Run `rowen status` for the error. The leader's log names the affected events."
      - alert: RowenHookBacklog
        expr: min by (hook) (rowen_hook_backlog_events) >= 100
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} events are waiting for the {{ $labels.hook }} hook."
          fix: The hook handles one event at a time. Make it faster, for example by passing the events to a queue.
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
        expr: max(rowen_health_breaker_tripped) > 0
        labels: {severity: critical}
        annotations:
          summary: Too many nodes have failed their health checks, so failed nodes are no longer drained.
          fix: "Find the cause with `rowen health status`, fix it, and run `rowen health reset`."
      - alert: RowenNodeSuspect
        expr: max(rowen_nodes_suspect) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Jobs of several users failed on a node and then ran elsewhere. Find the node with `rowen status`.
      - alert: RowenFillerServesNothing
        # A filler without a minimum may have no GPUs, so it alerts only while its instances are running or failing.
        expr: >
          max by (filler) (rowen_filler_ready_instances) == 0 and (
            max by (filler) (rowen_filler_min_instances + rowen_filler_unready_instances) > 0
            or max by (filler) (increase(rowen_filler_restarts_total[10m])) > 0)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "No instance of filler {{ $labels.filler }} is ready."
          fix: "Run `rowen filler show {{ $labels.filler }}` for the reason. `rowen filler rollback` restores the last working revision."
      - alert: RowenReservationBreached
        expr: max by (reservation) (increase(rowen_reservation_breaches_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Reservation {{ $labels.reservation }} did not receive all of its reserved capacity."
          fix: "Run `rowen calendar` to see the missing capacity."
      - alert: RowenLeaseBreached
        expr: max(sum without (kind) (rowen_lease_breach_gpus)) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Leased GPUs are unavailable. Buyers are credited for the downtime.
          fix: "Find the affected leases with `rowen lease list`, and their nodes with `rowen lease show ID`."
      - alert: RowenHandOverFails
        expr: sum(increase(rowen_lease_command_failures_total[10m])) > 2
        labels: {severity: warning}
        annotations:
          summary: Provisioning or deprovisioning hooks for leased nodes are failing repeatedly.
          fix: "Check the leader's log for the lease ID and the hook's standard error. `rowen lease show ID` shows the last failure."
      - alert: RowenNodesNotHandedBack
        expr: max(rowen_nodes_late) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Nodes are out of service because their deprovisioning has not finished.
          fix: "Find their leases with `rowen node list`, and fix the `hand_back` hook. If no hook is configured, mark a dead node with `rowen node forget`."
      - alert: RowenJobsWaitBesideIdleGpus
        expr: max(rowen_longest_pending_seconds) > 3600 and max(sum without (gpu_model, class) (rowen_gpus{class="idle"}) - sum without (kind) (rowen_leased_gpus)) > 64
        for: 30m
        labels: {severity: info}
        annotations:
          summary: A job has been pending for an hour while GPUs are idle.
          fix: "Find the job with `rowen job list`, and run `rowen job why ID` for the reason."
      - alert: RowenPlannerDisagrees
        expr: max(increase(rowen_planner_disagreements_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Scheduling decisions were rejected although the state had not changed. Jobs may wait longer than necessary.
          fix: This is a bug in Rowen. Report it with the leader's log lines that contain "planner and apply disagree".

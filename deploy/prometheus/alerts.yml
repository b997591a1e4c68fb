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
          summary: No majority of the replicas answers. Nothing is placed, and tasks end when their node leases run out.
          fix: Start the replicas that are down; `rowen cluster status --read stale` lists all of them.
      - alert: RowenNoMetrics
        expr: absent(rowen_raft_applied_index)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus gets no metrics from any replica. Its token has expired or was removed, or no replica can be reached.
          fix: "If `rowen status` answers, read the error of the targets in Prometheus. `rowen token create` makes a new token."
      - alert: RowenReplicaMissing
        expr: count(rowen_raft_term) < max(rowen_raft_members)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica is down, or Prometheus does not reach it. One more failure may stop the cluster.
          fix: "Find it with `rowen cluster status`, and start it again."
      - alert: RowenReplicaNotReady
        expr: rowen_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes no requests."
          fix: "`/readyz` on that replica says why."
      - alert: RowenReplicaBehind
        expr: scalar(max(rowen_raft_applied_index)) - rowen_raft_applied_index > 10000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind."
          fix: Look at its disk and its network.
      - alert: RowenNodesLost
        expr: max by (state) (rowen_nodes{state=~"lost|silent"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} nodes are {{ $labels.state }}."
          fix: "`rowen node list` names them. Check their power, their network and the agent."
      - alert: RowenClockBehind
        expr: max(rowen_clock_behind_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of the cluster is {{ $value | humanizeDuration }} behind. Reservations begin late.
          fix: "`rowen cluster set-clock` sets it. Running jobs count the difference towards their time limits."
      - alert: RowenCertificateExpires
        # Renewal is due 30 days before expiry, or in the last third of a shorter certificate's lifetime.
        # It starts within an hour of that time.
        expr: >-
          min by (role) (rowen_certificate_expires_timestamp_seconds) - time() < 30 * 86400
          unless max by (role) (rowen_certificates_ending) == 0
        for: 3h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of a {{ $labels.role }} expires in {{ $value | humanizeDuration }}. After that, the cluster refuses it."
          fix: "`rowen status` names it. Write a new one over it, or set `renew_certificate`."
      - alert: RowenBackupOld
        expr: time() - max(rowen_backup_timestamp_seconds) > 86400
        labels: {severity: warning}
        annotations:
          summary: No replica has written a backup for {{ $value | humanizeDuration }}.
          fix: The logs of the replicas say why. `backups` in `serve.toml` names the folder.
      - alert: RowenNodeSuspect
        expr: max(rowen_nodes_suspect) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Jobs of several users failed on a node and then ran elsewhere. `rowen status` names it.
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
          fix: "`rowen filler show {{ $labels.filler }}` says why. `rowen filler rollback` goes back to the last file that worked."
      - alert: RowenReservationBreached
        expr: max by (reservation) (increase(rowen_reservation_breaches_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Reservation {{ $labels.reservation }} did not get everything that it was promised."
          fix: "`rowen calendar` says what was missing."
      - alert: RowenLeaseBreached
        expr: max(sum without (kind) (rowen_lease_breach_gpus)) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Buyers lack GPUs that they were promised. The time is credited to them.
          fix: "`rowen lease list` shows which leases lack GPUs, and `rowen lease show ID` which nodes."
      - alert: RowenHandOverFails
        expr: sum(increase(rowen_lease_command_failures_total[10m])) > 2
        labels: {severity: warning}
        annotations:
          summary: Hand-overs or hand-backs of leased nodes fail again and again.
          fix: "The leader's log has the lease, and what the command printed on standard error. `rowen lease show ID` has the last failure."
      - alert: RowenNodesNotHandedBack
        expr: max(rowen_nodes_late) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Nodes are out of service, because their hand-back has not ended.
          fix: "`rowen node list` names their leases. Mend the command `hand_back`. Without one, declare a dead node with `rowen node forget`."
      - alert: RowenJobsWaitBesideIdleGpus
        expr: max(rowen_longest_pending_seconds) > 3600 and max(sum without (gpu_model, class) (rowen_gpus{class="idle"}) - sum without (kind) (rowen_leased_gpus)) > 64
        for: 30m
        labels: {severity: info}
        annotations:
          summary: A job has waited for an hour beside idle GPUs.
          fix: "`rowen job list` and `rowen job why ID` name what holds it back."
      - alert: RowenPlannerDisagrees
        expr: max(increase(rowen_planner_disagreements_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Decisions of the planner were refused though nothing had changed. Jobs may wait longer than they need.
          fix: This is a fault of Rowen. Report it with the leader's log lines that say "planner and apply disagree".

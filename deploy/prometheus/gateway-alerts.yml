# Alerts for Rowen's gateways. Load this file if you sell hosted models. Each gateway reports only its own traffic.
# Check this file with: promtool check rules deploy/prometheus/gateway-alerts.yml
groups:
  - name: rowen-gateway
    rules:
      - alert: RowenNoGateway
        expr: absent(rowen_gateway_has_leader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape any gateway, so hosted models may be unavailable.
          fix: Start a gateway, and check that Prometheus scrapes the address in its `--metrics-listen`.
      - alert: RowenGatewayHasNoLeader
        expr: rowen_gateway_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot reach the leader, so it may still accept revoked keys."
          fix: "Check `rowen cluster status`. If the cluster has a leader, check the gateway's log and certificate."
      - alert: RowenGatewayUsageNotBilled # a gateway writes at most one report a second
        expr: rowen_gateway_spooled_reports > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} usage reports that the cluster has not acknowledged."
          fix: Check the gateway's log. Keep its data directory, which contains the only copy of these reports.
      - alert: RowenGatewayLosesReceipts
        expr: increase(rowen_gateway_lost_receipts_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops receipts, because its store is unavailable or too slow."
          fix: Check the gateway's log, and repair the store before you restart the gateway. Billing is not affected.
      - alert: RowenEngineUnprotected
        expr: max(rowen_gateway_unprotected_instances) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} instances accept requests without a key, so gateways send them no traffic."
          fix: Find the instances in a gateway's log, and make their engine require the key in `ROWEN_API_KEY`.
      - alert: RowenModelFailsRequests
        expr: >-
          sum by (model) (rate(rowen_gateway_requests_total{code=~"5.."}[5m]))
          / sum by (model) (rate(rowen_gateway_requests_total[5m])) > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests for model {{ $labels.model }} fail."
          fix: "Check the model's fillers with `rowen filler show`. In a shortage, use `rowen model ration`."
      - alert: RowenStreamsInterrupted
        expr: >-
          sum(rate(rowen_gateway_interrupted_total[15m]))
          / sum(rate(rowen_gateway_requests_total{code="200"}[15m])) > 0.01
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the answers end with an error event."
          fix: "Check `rowen filler story` for crashes. Otherwise, raise the filler's `withdraw` and `notice`."
      - alert: RowenGatewayFull
        expr: increase(rowen_gateway_refused_connections_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is refusing connections."
          fix: Add a gateway, or raise `--max-connections` and the limit on open files.

# Alert rules for Prometheus. They expect every dnode of one cluster in a job named "marigraph".
groups:
  - name: marigraph
    rules:
      - alert: MarigraphDnodeDown
        expr: up{job="marigraph"} == 0 or marigraph_healthy == 0
        for: 1m
        labels: { severity: critical }
        annotations: { summary: "{{ $labels.instance }} cannot serve clients. Its /health gives the reason." }
      - alert: MarigraphVgroupUnavailable
        expr: max by (job, vgroup) (marigraph_vgroup_failures_tolerated) < 0
        for: 30s
        labels: { severity: critical }
        annotations: { summary: "Vgroup {{ $labels.vgroup }} has no quorum. Run SHOW REDUNDANCY." }
      - alert: MarigraphReplicasMissing
        expr: min by (job) (marigraph_replicas_missing) > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $value }} replicas are missing, down or catching up. Run SHOW REDUNDANCY." }
      - alert: MarigraphVnodeBroken
        expr: marigraph_vnodes_broken > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} has vnodes that are not open. Run SHOW ALERTS." }
      - alert: MarigraphRecoveryAtRisk
        expr: marigraph_archive_failing > 0 or marigraph_backup_schedules_failing > 0 or marigraph_standby_stuck > 0
        for: 5m
        labels: { severity: critical }
        annotations: { summary: "A WAL archive, backup schedule or standby is failing. Run SHOW ALERTS." }
      - alert: MarigraphStatementsFail
        expr: sum by (job, sqlstate) (rate(marigraph_pg_errors_total{sqlstate=~"53100|53200|57P03|40003"}[2m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "Statements keep failing with {{ $labels.sqlstate }}." }
      - alert: MarigraphAlert
        expr: marigraph_alert{name!~"quorum|redundancy"} > 0
        for: 5m
        labels: { severity: warning }
        annotations: { summary: "{{ $labels.instance }} has the alert {{ $labels.name }}. Run SHOW ALERTS." }

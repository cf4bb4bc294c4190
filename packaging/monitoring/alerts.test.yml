# Run with `promtool test rules`, as `cargo xtask monitoring` does.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: an election does not alert, and a lasting outage alerts once for all nodes
    interval: 15s
    input_series:
      - series: highwater_problems{job="highwater", instance="a", code="no_leader", severity="outage"}
        values: 0 1 0 0 1+0x8
      - series: highwater_problems{job="highwater", instance="b", code="no_leader", severity="outage"}
        values: 0 0 0 0 1+0x8
    alert_rule_test:
      - {eval_time: 45s, alertname: HighwaterNoLeader, exp_alerts: []}
      - eval_time: 2m
        alertname: HighwaterNoLeader
        exp_alerts:
          - exp_labels: {job: highwater, code: no_leader, severity: critical}
            exp_annotations: {summary: "Groups have no leader, or this node cannot reach it."}

  - name: a restart does not alert, and a node that stays down does
    interval: 1m
    input_series:
      - series: highwater_problems{job="highwater", instance="a", code="node_down", severity="degraded"}
        values: 0 1 1 0 1+0x10
      - series: up{job="highwater", instance="b"}
        values: 1 1 1 1 0+0x10
    alert_rule_test:
      - {eval_time: 3m, alertname: HighwaterNodeDown, exp_alerts: []}
      - eval_time: 10m
        alertname: HighwaterNodeDown
        exp_alerts:
          - exp_labels: {job: highwater, code: node_down, severity: warning}
            exp_annotations: {summary: "A node that holds replicas is not heard."}
      - eval_time: 10m
        alertname: HighwaterScrapeFailing
        exp_alerts:
          - exp_labels: {job: highwater, instance: b, severity: critical}
            exp_annotations: {summary: "b does not respond. Start it, and check the scraper's key."}

  - name: corruption alerts at once, because a cluster repairs it quickly
    interval: 15s
    input_series:
      - series: highwater_problems{job="highwater", instance="a", code="data_corrupt", severity="degraded"}
        values: 0 1 0
    alert_rule_test:
      - eval_time: 15s
        alertname: HighwaterDataCorrupt
        exp_alerts:
          - exp_labels: {job: highwater, code: data_corrupt, severity: warning}
            exp_annotations: {summary: "A scrub or a read found corrupt data on a node, or in its object store."}

  - name: trends
    interval: 1m
    input_series:
      - series: highwater_disk_free_bytes{job="highwater", instance="a"}
        values: 3000-10x90
      - series: highwater_disk_free_bytes{job="highwater", instance="b"}
        values: 3000-1x90
      - series: highwater_tls_certificate_expires_seconds{job="highwater", file="a.pem"}
        values: 86400+0x90
      - series: highwater_spool_possible_loss_epoch{job="highwater", instance="a", spool="fast"}
        values: 0+0x60 4+0x30
      - series: highwater_queue_expired_total{job="highwater", instance="a", queue="mail"}
        values: 0+0x60 7+0x30
    alert_rule_test:
      - eval_time: 90m
        alertname: HighwaterDiskFillingUp
        exp_alerts:
          - exp_labels: {job: highwater, instance: a, severity: warning}
            exp_annotations: {summary: "The disk of a will be full within six hours."}
      - eval_time: 90m
        alertname: HighwaterCertificateExpiring
        exp_alerts:
          - exp_labels: {job: highwater, file: a.pem, severity: warning}
            exp_annotations: {summary: "a.pem expires within two days. Renew it."}
      - eval_time: 90m
        alertname: HighwaterSpoolMayHaveLostWrites
        exp_alerts:
          - exp_labels: {job: highwater, spool: fast, severity: critical}
            exp_annotations: {summary: "An election of spool fast may have lost writes."}
      - eval_time: 90m
        alertname: HighwaterMessagesExpired
        exp_alerts:
          - exp_labels: {job: highwater, queue: mail, severity: info}
            exp_annotations: {summary: "Messages of queue mail expired before they were consumed."}

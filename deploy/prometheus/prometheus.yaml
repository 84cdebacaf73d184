# A Prometheus of its own for three members. In one that is there already, add the job and the file
# of alerts. Members that serve clients by TLS: docs/security.md#tls-for-clients.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - alerts.yaml
scrape_configs:
  - job_name: trouped
    static_configs:
      - targets: ["localhost:12379", "localhost:22379", "localhost:32379"]

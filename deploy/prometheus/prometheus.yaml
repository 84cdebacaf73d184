# A standalone Prometheus configuration for three members. For an existing Prometheus, add the job and
# the rule file. If members serve clients over TLS, see docs/operate/security.md#tls-for-clients.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - alerts.yaml
scrape_configs:
  - job_name: trouped
    static_configs:
      - targets: ["localhost:12379", "localhost:22379", "localhost:32379"]
